"""An application runs through the maintenance that a cluster sees in a year."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from raftkv_client import Client, Compacted, Put

from tests.support.client.blocking import Blocking
from tests.support.client.secure import secure_cluster
from tests.support.engine.certificates import CertificateAuthority
from tests.support.manual import python_example
from tests.support.polling import wait_until


class Application:
    """A cache, a lock, a watch, and the manual's recipe for a registration, on one client that is never replaced."""

    def __init__(self, stack, client, name):
        self.client, self.name = stack.enter_context(client), name
        self.cache = stack.enter_context(client.cache("app/"))
        self.lock = stack.enter_context(client.lock(f"locks/{name}", ttl=120))
        self.watch = stack.enter_context(client.watch("quiet"))
        self.key = f"app/services/{name}"

    def register(self, stack):
        is_async, recipe = isinstance(self.client, Blocking), {}
        exec(python_example("docs/python-recipes.md", "async def register" if is_async else "\ndef register"), recipe)
        if is_async:
            registration = recipe["register"](self.client._subject, self.key, "here")
            stack.callback(asyncio.run_coroutine_threadsafe(registration, self.client._loop).cancel)
        else:
            stop = threading.Event()
            stack.enter_context(ThreadPoolExecutor()).submit(recipe["register"], self.client, self.key, "here", stop)
            stack.callback(stop.set)

    def check(self, store, stage):
        """Writes under the lock, and waits until the cache equals the store and includes the registration."""
        assert not self.lock.lost.is_set()
        assert self.client.txn([self.lock.held], [Put(f"app/{stage}/{self.name}", "v")]).succeeded

        def is_current():
            cached = self.cache.snapshot()
            return (
                self.cache.connected and self.key in cached and tuple(cached.values()) == store.get_prefix("app/").kvs
            )

        wait_until(f"the cache of {self.name} after {stage}", is_current)


@pytest.mark.parametrize("size", [pytest.param(1, marks=pytest.mark.slow), pytest.param(3, marks=pytest.mark.long)])
def test_an_application_survives_renewals_a_new_ca_rolling_restarts_and_a_restore(tmp_path, aio_client, size, caplog):
    with secure_cluster(tmp_path, size) as cluster, ExitStack() as stack:
        applications = [
            Application(stack, kind(cluster.urls, tls=cluster.tls, random_start=True, timeout=30), name)
            for name, kind in (("threads", Client), ("asyncio", aio_client))
        ]

        def check(stage):
            with cluster.client() as store:
                for application in applications:
                    application.check(store, stage)

        def restart(stage):
            for member in cluster.members:
                cluster.restart(member)
                check(stage)

        backup = cluster.save()  # It has the locks, but not the registrations or their leases.
        for application in applications:
            application.register(stack)
        check("start")

        successor = CertificateAuthority(tmp_path, "successor")
        cluster.renew(cluster.ca)
        cluster.trust(cluster.ca, successor)
        restart("first renewal")
        cluster.renew(successor)
        cluster.trust(successor)
        restart("second renewal")

        with cluster.client() as store:
            for number in range(50):
                store.put(f"app/lost/{number}", "v")
            revision = store.put("quiet", "v").revision
        assert all(next(application.watch).kv.mod_revision == revision for application in applications)
        check("writes")
        cluster.restore(backup)
        check("restore")

        # The recipe notices the lost lease through a renewal or through its next write, whichever comes first.
        assert "is lost: " in caplog.text or "lease not found" in caplog.text
        for application in applications:
            assert application.cache.get("app/lost/0") is None
            with pytest.raises(Compacted, match="revision fell"):
                next(application.watch)
