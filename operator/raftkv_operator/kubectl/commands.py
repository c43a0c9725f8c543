"""The implementations of the plugin's commands: their API reads, edits and output."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shutil
import sys
import time
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, TypeVar

from raftkv_operator.api import constants
from raftkv_operator.api.location import BackupLocation, scheduled_encryption
from raftkv_operator.api.objects import backup_status, cluster_status
from raftkv_operator.api.types import Names, Object
from raftkv_operator.api.wording import count
from raftkv_operator.backups.objects import Cluster
from raftkv_operator.clients.api_connection import KubeconfigError
from raftkv_operator.kubectl import (
    backups,
    bug_report,
    certificates,
    edits,
    etcdctl_env,
    member_metrics,
    rates,
    salvage,
    staleness,
    status_text,
    toolbox,
)
from raftkv_operator.kubectl.api_client import ApiClient, connect
from raftkv_operator.kubectl.status_document import build_document, pod_of
from raftkv_operator.kubectl.table import Screen
from raftkv_operator.observe.interfaces import (
    BACKUPS,
    CLAIMS,
    CLUSTERS,
    NODES,
    PODS,
    SCHEDULES,
    SECRETS,
    STATEFUL_SETS,
    KubeError,
    Resource,
)

T = TypeVar("T")
ZONE: Final = "topology.kubernetes.io/zone"
MAX_CONCURRENT_REQUESTS: Final = 16


class NotFoundError(Exception):
    """The requested cluster, member or pod does not exist or does not respond."""


class MemberRunningError(Exception):
    """The command requires a stopped member."""


class BackupFailedError(Exception):
    """The backup that the command waited for has failed or was deleted."""


FAILURES: Final = (
    *(KubeconfigError, KubeError, NotFoundError, edits.EditRejectedError, bug_report.FileError),
    *(backups.DestinationError, BackupFailedError, MemberRunningError, toolbox.UnknownUserError),
    etcdctl_env.CredentialsError,
)
_BACKUP_POLL_SECONDS: Final = 1.0


async def run(options: argparse.Namespace) -> None:
    """Connects to the Kubernetes API and runs the command selected by `options`."""
    client, namespace = await connect(options.kubeconfig, options.context)
    options.namespace = options.namespace or namespace
    async with client:
        await _COMMANDS.get(options.command, _edit)(client, options)


async def _status(client: ApiClient, options: argparse.Namespace) -> None:
    limit = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)
    if options.name:
        found = [await _cluster(client, options)]
    else:
        found = await client.select(CLUSTERS, "" if options.all_namespaces else options.namespace, "")
    full = options.output == "json" or len(found) == 1
    unknown: list[str] = []
    operators = await _operators(client, unknown) if found else []
    scope = "" if options.all_namespaces and not options.name else options.namespace
    schedules, taken = [
        await _or_record(_if_installed(client, kind, scope), kind.plural, unknown) or []
        for kind in (SCHEDULES, BACKUPS)
    ]
    if full:
        documents = [await read_document(client, item, limit, operators, unknown) for item in found]
    else:
        documents = await _summaries(client, options, found, operators, unknown)
    for item in documents:
        item["backupProblems"] = backups.failures(item["name"], item["namespace"], schedules, taken)
    if options.output == "json":
        print(json.dumps(documents[0] if options.name else {"clusters": documents}, indent=2))
    elif not documents:
        where = "in any namespace" if options.all_namespaces else f"in namespace {options.namespace}"
        print(f"No RaftKVCluster found {where}")
    else:
        print(
            status_text.show(documents[0], screen(), datetime.now(UTC))
            if full
            else status_text.overview(documents, screen())
        )
        for problem in () if full else unknown:
            print(f"Could not read {problem}", file=sys.stderr)


async def _if_installed(client: ApiClient, resource: Resource, namespace: str) -> list[Object]:
    """Lists the objects of an optional CRD."""
    try:
        return await client.select(resource, namespace, "")
    except KubeError as error:
        if error.code == 404:
            return []
        raise


async def _operators(client: ApiClient, unknown: list[str]) -> list[staleness.Operator]:
    return await _or_record(staleness.operators(client), "the operator's state", unknown) or []


async def _summaries(
    client: ApiClient,
    options: argparse.Namespace,
    clusters: list[Object],
    operators: list[staleness.Operator],
    unknown: list[str],
) -> list[Object]:
    """Returns the status documents of several clusters, checked for staleness against one list of all their pods."""
    ours = f"{constants.LABEL_MANAGED_BY}={constants.MANAGED_BY}"
    listed = client.select(PODS, "" if options.all_namespaces else options.namespace, ours)
    pods = await _or_record(listed, PODS.plural, unknown)
    by_cluster: dict[tuple[str, str], list[Object]] = {}
    for pod in pods or ():
        meta = pod["metadata"]
        by_cluster.setdefault((meta["namespace"], meta["labels"].get(constants.LABEL_CLUSTER, "")), []).append(pod)
    return [
        staleness.marked(
            item, operators, None if pods is None else by_cluster.get((item["namespace"], item["name"]), [])
        )
        for item in map(build_document, clusters)
    ]


async def read_document(
    client: ApiClient, cluster: Object, limit: asyncio.Semaphore, operators: list[staleness.Operator], unread: list[str]
) -> Object:
    """Returns a cluster's full status document, built from its objects, its Events and its members' metrics.

    A source that cannot be read is listed under ``unknown`` and does not fail the command.
    """
    meta, unknown = cluster["metadata"], list(unread)
    namespace, selector = meta["namespace"], label_selector(cluster)

    async def metrics_of(pod: Object) -> member_metrics.MemberMetrics:
        async with limit:
            return member_metrics.read(await client.metrics(namespace, pod["metadata"]["name"]))

    listed = await _or_record(client.select(PODS, namespace, selector), PODS.plural, unknown)
    pods = listed or []
    claims = await _or_record(client.select(CLAIMS, namespace, selector), CLAIMS.plural, unknown) or []
    events = await _or_record(client.events(namespace, meta["uid"]), "Events", unknown) or []
    running = [pod for pod in pods if (pod.get("status") or {}).get("phase") == "Running"]
    failures: list[str] = []
    answers = await asyncio.gather(*(_or_record(metrics_of(pod), pod["metadata"]["name"], failures) for pod in running))
    by_member = {pod["metadata"]["name"].removesuffix("-0"): a for pod, a in zip(running, answers, strict=True) if a}
    if failures:
        share = f"{len(failures)} of {count(len(pods), 'member')}"
        unknown.append(f"metrics (lag and log buffer usage) of {share}: {failures[0]}")
    return staleness.marked(build_document(cluster, pods, claims, events, by_member, unknown), operators, listed)


async def _top(client: ApiClient, options: argparse.Namespace) -> None:
    """Runs ``kubectl raftkv top``. The first sample is not printed, because it is only the baseline for the rates."""
    continuous = options.count is None and options.output == "text" and sys.stdout.isatty()
    remaining = None if continuous else options.count or 1
    before = await _counts(client, await _cluster(client, options))
    while remaining is None or remaining > 0:
        await asyncio.sleep(options.interval)
        cluster = await _cluster(client, options)
        after = await _counts(client, cluster)
        reported = {item["name"]: item for item in cluster_status(cluster).get("members") or ()}
        members = [
            {"name": name, "role": reported.get(name, {}).get("role", ""), **rates.between(before.get(name, now), now)}
            for name, now in after.items()
        ]
        if options.output == "json":
            print(json.dumps({"name": options.name, "members": members}), flush=True)
        else:
            clear = "\x1b[H\x1b[J" if continuous else ""
            print(
                f"{clear}{status_text.headline(build_document(cluster), screen())}\n\n{rates.show(members, screen())}",
                flush=True,
            )
        before, remaining = after, None if remaining is None else remaining - 1


async def _counts(client: ApiClient, cluster: Object) -> dict[str, rates.Counts]:
    """Returns the current counters of each member that responds, ordered by member number."""
    namespace = cluster["metadata"]["namespace"]
    pods = await client.select(PODS, namespace, label_selector(cluster))
    names = sorted((pod["metadata"]["name"] for pod in pods), key=lambda name: (len(name), name))

    async def ask(pod: str) -> rates.Counts:
        answer = await client.metrics(namespace, pod)
        return rates.read(answer, time.monotonic())

    failures: list[str] = []
    answers = await asyncio.gather(*(_or_record(ask(pod), pod, failures) for pod in names))
    found = {name.removesuffix("-0"): item for name, item in zip(names, answers, strict=True) if item is not None}
    if not found:
        raise NotFoundError(
            f"no member of {cluster['metadata']['name']} responds: {'; '.join(failures) or 'it has no pods'}"
        )
    return found


async def _or_record(request: Awaitable[T], what: str, unknown: list[str]) -> T | None:
    try:
        return await request
    except (KubeError, ValueError, LookupError) as error:
        unknown.append(f"{what}: {error}")
        return None


def label_selector(cluster: Object) -> str:
    """Returns the label selector that matches a cluster's objects."""
    return (
        f"{constants.LABEL_MANAGED_BY}={constants.MANAGED_BY},{constants.LABEL_CLUSTER}={cluster['metadata']['name']}"
    )


async def _edit(client: ApiClient, options: argparse.Namespace) -> None:
    cluster = await _cluster(client, options)
    match options.command:
        case "hibernate":
            edit = edits.hibernate(cluster)
        case "wake":
            edit = edits.wake(cluster, options.replicas)
        case "restart":
            edit = edits.restart(cluster, datetime.now(UTC))
        case "move-leader":
            edit = edits.move_leader(cluster, options.places, await _zones(client, cluster))
        case "leave-hosts":
            edit = edits.leave_hosts(cluster, options.hosts, options.back)
        case "certificates":
            edit = certificates.renew(cluster, datetime.now(UTC), authority=options.rotate_ca)
        case "replace" if options.members or options.keep:
            edit = edits.replace_members(cluster, options.members, options.keep)
        case _:
            edit = edits.replace(cluster, options.after)
    await client.edit(cluster, edit.patch, dry_run=options.dry_run)
    if options.output == "json":
        result = {"patch": edit.patch, "outlook": edit.effect, "remark": edits.remark(cluster)}
        _print_json(options, {"dryRun": options.dry_run, **result, "command": edit.command(cluster)})
        return
    lines = [*edit.effect.splitlines(), edits.remark(cluster)]
    if options.dry_run:
        lines += ["Dry run: nothing was changed. The equivalent kubectl command is:", edit.command(cluster)]
    else:
        lines += ["To follow the progress:", f"kubectl raftkv status {edits.address(cluster)}"]
    for line in lines:  # commands are not wrapped, so that they can be copied
        print(*([line] if line.startswith("kubectl ") else screen().wrap(line)), sep="\n", end="\n" if line else "")


def _print_json(options: argparse.Namespace, found: Object) -> None:
    print(json.dumps({"name": options.name, "namespace": options.namespace, **found}, indent=2))


async def _certificates(client: ApiClient, options: argparse.Namespace) -> None:
    if options.renew or options.rotate_ca:
        await _edit(client, options)
        return
    found = certificates.build_document(await _cluster(client, options))
    as_json = options.output == "json"
    print(json.dumps(found, indent=2) if as_json else certificates.show(found, screen(), datetime.now(UTC)))


async def _zones(client: ApiClient, cluster: Object) -> dict[str, str]:
    """Returns each member's zone from its Kubernetes node's labels. The result is empty if nodes cannot be read."""
    members = cluster_status(cluster).get("members") or ()
    hosts = {item["name"]: item["host"] for item in members if item.get("host")}
    try:
        nodes = {host: await client.get(NODES, "", host) for host in sorted({*hosts.values()})}
    except KubeError:
        return {}
    zones = {
        name: ((nodes[host] or {"metadata": {}})["metadata"].get("labels") or {}).get(ZONE)
        for name, host in hosts.items()
    }
    return {name: zone for name, zone in zones.items() if zone}


async def _logs(client: ApiClient, options: argparse.Namespace) -> None:
    cluster = await _cluster(client, options)
    names = Names(options.namespace, options.name)
    try:
        pods = [pod_of(names, member) for member in options.members]
    except ValueError as error:
        raise NotFoundError(str(error)) from error
    if not pods:
        found = await client.select(PODS, options.namespace, label_selector(cluster))
        pods = sorted((pod["metadata"]["name"] for pod in found), key=lambda name: (len(name), name))
    if not pods:
        raise NotFoundError(f"{options.name} has no pods")
    query = {"tailLines": str(options.tail)}
    query |= {name: "true" for name in ("previous", "timestamps") if getattr(options, name)}
    several = len(pods) > 1
    if options.follow:
        await asyncio.gather(*(_print_log(client, options, pod, query, several) for pod in pods))
    else:
        for pod in pods:
            await _print_log(client, options, pod, query, several)


async def _print_log(
    client: ApiClient, options: argparse.Namespace, pod: str, query: dict[str, str], named: bool
) -> None:
    """Prints one pod's log.

    `named` is set when several logs are printed. Each line is then prefixed with the member's name, and an unreadable
    log is reported on stderr instead of failing the command.
    """
    member = pod.removesuffix("-0")
    before = f"{member}: " if named else ""
    try:
        async for line in client.log(options.namespace, pod, query, follow=options.follow):
            content = line.decode(errors="replace").rstrip()
            shown = (
                json.dumps({"member": member, "line": content}) if options.output == "json" else f"{before}{content}"
            )
            sys.stdout.write(f"{shown}\n")
            if options.follow:
                sys.stdout.flush()
    except KubeError as error:
        if not named:
            raise
        print(f"{before}{error}", file=sys.stderr)


async def _report(client: ApiClient, options: argparse.Namespace) -> None:
    cluster = await _cluster(client, options)
    unknown: list[str] = []
    document = await read_document(
        client, cluster, asyncio.Semaphore(MAX_CONCURRENT_REQUESTS), await _operators(client, unknown), unknown
    )
    path, missing = await bug_report.write(
        client, cluster, document, label_selector(cluster), options.file, datetime.now(UTC)
    )
    if options.output == "json":
        _print_json(options, {"file": str(path), "missing": missing})
        return
    print(
        f"Wrote {path}. It contains no Secrets and no values of environment variables. Review the logs in it before "
        "you share it."
    )
    for item in missing:
        print(f"Not included: {item}", file=sys.stderr)


async def _etcdctl_env(client: ApiClient, options: argparse.Namespace) -> None:
    raw = await _cluster(client, options)
    cluster, variables = Cluster.read(raw), {}
    user = "" if options.no_login else options.user or etcdctl_env.default_user(cluster)
    if name := etcdctl_env.secret_name(cluster, user):
        secret = await client.get(SECRETS, options.namespace, name)
        if secret is None:
            raise etcdctl_env.missing_secret(cluster, user)
        directory = options.directory or Path(etcdctl_env.CACHE, raw["metadata"]["uid"], name)
        variables = etcdctl_env.export(cluster, user, secret, directory.expanduser())
    print(json.dumps(variables, indent=2) if options.output == "json" else etcdctl_env.script(variables))


async def _salvage_manifest(client: ApiClient, options: argparse.Namespace) -> None:
    await _cluster(client, options)
    try:
        pod = pod_of(Names(options.namespace, options.name), options.member)
    except ValueError as error:
        raise NotFoundError(str(error)) from error
    member = pod.removesuffix("-0")
    stateful_set = await client.get(STATEFUL_SETS, options.namespace, member)
    if stateful_set is None:
        raise NotFoundError(f"StatefulSet {member} not found in namespace {options.namespace}")
    if stateful_set["spec"]["replicas"] or await client.get(PODS, options.namespace, pod):
        raise MemberRunningError(f"{member} has not stopped. Follow docs/salvage.md#on-kubernetes")
    items = [
        salvage.claim(stateful_set, options.size, options.storage_class),
        salvage.pod(stateful_set, options.image, with_log_buffer=not options.without_log_buffer),
    ]
    print(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}, indent=2))


async def _toolbox_manifest(client: ApiClient, options: argparse.Namespace) -> None:
    raw, storage = await _cluster(client, options), None
    if options.schedule:
        schedule = await client.get(SCHEDULES, options.namespace, options.schedule)
        if schedule is None or schedule["spec"]["cluster"] != options.name:
            raise NotFoundError(
                f"{options.schedule} is not a RaftKVBackupSchedule of {options.name}. "
                f"List the schedules with kubectl get rkvbs -n {options.namespace}"
            )
        storage = BackupLocation.parse(schedule["spec"]["to"])
    cluster = Cluster.read(raw, await client.select(PODS, options.namespace, label_selector(raw)))
    print(json.dumps(toolbox.pod(cluster, options.user, storage, options.size, options.storage_class), indent=2))


async def _cluster(client: ApiClient, options: argparse.Namespace) -> Object:
    found = await client.get(CLUSTERS, options.namespace, options.name)
    if found is None:
        raise NotFoundError(f"RaftKVCluster {options.name} not found in namespace {options.namespace}")
    return found


def screen() -> Screen:
    """Returns the width and colour support of standard output. ``NO_COLOR`` is honoured (https://no-color.org)."""
    if not sys.stdout.isatty():
        return Screen()
    plain = bool(os.environ.get("NO_COLOR")) or os.environ.get("TERM") == "dumb"
    return Screen(shutil.get_terminal_size().columns, colours=not plain)


async def _backup(client: ApiClient, options: argparse.Namespace) -> None:
    cluster = await _cluster(client, options)
    to = await _backup_destination(client, options)
    if options.encrypt_to:
        if "encryption" not in to:
            raise backups.DestinationError("--encrypt-to requires keys. Specify --encryption-secret")
        to = backups.with_encryption(to, {**to["encryption"], "encryptTo": options.encrypt_to})
    if "encryption" in to:
        print(f"The backup is encrypted with the keys in Secret {to['encryption']['secretName']}.", file=sys.stderr)
    body = backups.backup(cluster["metadata"]["name"], to, datetime.now(UTC), allow_incomplete=options.allow_incomplete)
    found = await client.create(BACKUPS, options.namespace, body)
    name = found["metadata"]["name"]
    if options.wait:
        found = await _wait_for_backup(client, options, name)
    status = backup_status(found)
    if options.output == "json":
        _print_json(options, {"backup": name, "to": to, "status": status})
    elif not options.wait:
        print(
            f"Created RaftKVBackup {name}. To follow the progress:\nkubectl get rkvb {name} -n {options.namespace} -o "
            "wide"
        )
    if status.get("phase") == "Failed":
        raise BackupFailedError(backups.sentence(found))


async def _backup_destination(client: ApiClient, options: argparse.Namespace) -> Object:
    """Returns the backup's ``spec.to``. Only a flag can turn off the encryption that a schedule requests."""
    if options.encryption_secret == "":
        raise backups.DestinationError("--encryption-secret is empty. Specify the name of a Secret")
    keys = "" if options.no_encryption else options.encryption_secret
    to = backups.place(options.to, options.secret) if options.to else None
    try:
        schedules = await client.select(SCHEDULES, options.namespace, "")
    except KubeError as error:
        if to is None:
            raise
        if keys is not None:
            return backups.with_encryption(to, {"secretName": keys} if keys else {})
        problem = f"cannot check whether a backup schedule of {options.name} encrypts: {error}"
        raise backups.DestinationError(f"{problem}. Specify --encryption-secret or --no-encryption") from error
    to = to or backups.of_schedules(options.name, schedules)
    if keys is None and "encryption" in to:
        return to
    return backups.with_encryption(to, {} if keys == "" else scheduled_encryption(options.name, schedules, keys or ""))


async def _wait_for_backup(client: ApiClient, options: argparse.Namespace, name: str) -> Object:
    """Polls a backup until it completes or fails, and returns it. Progress is printed if the output is text."""
    printed = ""
    while True:
        found = await client.get(BACKUPS, options.namespace, name)
        if found is None:
            raise BackupFailedError(f"RaftKVBackup {name} was deleted before it finished")
        progress, phase = backups.sentence(found), backup_status(found).get("phase")
        if progress != printed and phase != "Failed" and options.output == "text":
            print(progress, flush=True)
            printed = progress
        if phase in ("Completed", "Failed"):
            return found
        await asyncio.sleep(_BACKUP_POLL_SECONDS)


_COMMANDS: Final[dict[str, Callable[[ApiClient, argparse.Namespace], Awaitable[None]]]] = {
    "backup": _backup,
    "certificates": _certificates,
    "etcdctl-env": _etcdctl_env,
    "status": _status,
    "top": _top,
    "logs": _logs,
    "report": _report,
    "salvage-manifest": _salvage_manifest,
    "toolbox-manifest": _toolbox_manifest,
}
