"""The private names of dependencies that the operator relies on.

Before you raise a bound, also run ``clients/test_api_connection.py`` and ``test_process.py``, which test their effects.
"""

import asyncio
import importlib
import logging
import ssl
import tomllib
from pathlib import Path

import aiohttp
import pytest
from kubernetes.aio.config.kube_config import KubeConfigLoader
from raftkv_operator.main import KOPF_WATCH_LOGGERS
from yarl import URL


@pytest.mark.parametrize("package", ["aiohttp", "kopf", "kubernetes"])
def test_dependencies_whose_private_api_is_used_have_an_upper_version_bound(package):
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    (requirement,) = (entry for entry in project["dependencies"] if entry.startswith(package))
    assert "<" in requirement


@pytest.mark.parametrize("name", KOPF_WATCH_LOGGERS)
def test_kopf_still_uses_the_logger_names_that_the_operator_filters(name):
    assert importlib.import_module(name).logger is logging.getLogger(name)


def test_aiohttp_uses_the_tls_context_assigned_to_the_private_ssl_attribute_of_a_request():
    async def check():
        request = aiohttp.ClientRequest("GET", URL("https://localhost"), loop=asyncio.get_running_loop())
        request._ssl = context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        assert request.ssl is request.connection_key.ssl is context

    asyncio.run(check())


def test_the_kubeconfig_loader_exposes_the_selected_user():
    config = {
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "clusters": [{"name": "a", "cluster": {}}],
        "users": [{"name": "a", "user": {"exec": {"command": "login"}}}],
    }
    user = KubeConfigLoader(config, "a")._user
    assert (user["exec"]["command"], user.path) == ("login", None)
