"""The ``raftkv playground`` command, which runs a Kubernetes control plane, simulated nodes and the operator."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv_playground.programs import Programs

_PACKAGE = Path(__file__).parent
DEPLOY = _PACKAGE / "deploy" if (_PACKAGE / "deploy").is_dir() else _PACKAGE.parents[1] / "deploy"
"""Directory of RaftKV's manifests and samples. A wheel has a copy of the repository's directory."""
SAMPLES = DEPLOY / "samples"


class _Defaults(argparse.ArgumentDefaultsHelpFormatter):
    """Help formatter that shows defaults, except for boolean flags and options that are unset by default."""

    def _get_help_string(self, action: argparse.Action) -> str | None:
        is_value = action.default not in (None, []) and not isinstance(action.default, bool)
        return super()._get_help_string(action) if is_value else action.help


def sample(name: str) -> Path:
    """Returns ``name`` as a path, or the bundled sample with that name if no such file exists."""
    path, bundled = Path(name), SAMPLES / f"{name}.yaml"
    return bundled if not path.exists() and bundled.exists() else path


def _samples() -> str:
    return ", ".join(sorted(path.stem for path in SAMPLES.glob("*.yaml")))


def parser() -> argparse.ArgumentParser:
    root = argparse.ArgumentParser(
        prog="raftkv playground", description="Run RaftKV on a local Kubernetes cluster with simulated nodes."
    )
    commands = root.add_subparsers(dest="command", required=True, metavar="COMMAND")
    up = commands.add_parser(
        "up",
        help="start the playground and run until Ctrl-C",
        description="Run Kubernetes' control plane, simulated nodes and the operator as local processes until Ctrl-C. "
        "The first start downloads Kubernetes from conda-forge, unless PATH has a tested version.",
        formatter_class=_Defaults,
    )
    up.add_argument("--nodes", type=int, default=3, help="number of nodes (1 to 9), named node-1, node-2, ...")
    up.add_argument("--port", type=int, default=0, help="API server port on 127.0.0.1. 0 selects a free port")
    up.add_argument(
        "--state-dir",
        type=Path,
        help="directory for all data. If unset, a temporary directory is used and deleted on exit",
    )
    up.add_argument(
        "--kubeconfig", type=Path, help="kubeconfig file to write. Defaults to a file in the state directory"
    )
    up.add_argument(
        "--apply", type=Path, action="append", default=[], metavar="PATH",
        help="manifests to apply before the operator starts. Repeatable. Defaults to RaftKV's CRDs and roles",
    )  # fmt: skip
    up.add_argument(
        "--sample", type=sample, action="append", default=[], metavar="PATH", dest="samples",
        help="manifests to apply after the operator starts, or the name of a bundled sample: "
        f"{_samples()}. Repeatable",
    )  # fmt: skip
    up.add_argument(
        "--image", action="append", default=[], metavar="NAME[:TAG]=COMMAND", dest="images",
        help="allow pods to use another image. NAME is the last path segment of its repository, and COMMAND runs "
        "in place of the image. Repeatable",
    )  # fmt: skip
    up.add_argument(
        "--no-kubelet", action="store_false", dest="kubelet",
        help="start without nodes. Pods stay pending until another kubelet runs them",
    )  # fmt: skip
    up.add_argument("--no-operator", action="store_false", dest="operator", help="start without the operator")
    up.add_argument(
        "--operator-arg", action="append", default=[], dest="operator_args", metavar="ARG",
        help="additional argument for the operator. Repeatable",
    )  # fmt: skip
    up.add_argument(
        "--apiserver-arg", action="append", default=[], dest="apiserver_args", metavar="ARG",
        help="additional argument for kube-apiserver. Repeatable",
    )  # fmt: skip
    up.add_argument("--ready-file", type=Path, help="file that receives the kubeconfig's path when startup is complete")
    up.add_argument("--timeout", type=float, default=60.0, metavar="SECONDS", help="timeout of each startup step")
    up.add_argument(
        "--restart-backoff", type=float, default=1.0, metavar="SECONDS",
        help="delay before a container's second consecutive restart. It doubles with each further restart",
    )  # fmt: skip
    up.add_argument(
        "--restart-backoff-limit", type=float, default=30.0, metavar="SECONDS", help="maximum restart delay"
    )
    up.add_argument(
        "--node-grace",
        type=float,
        default=40.0,
        metavar="SECONDS",
        help="time without a heartbeat after which a node is marked not ready",
    )
    up.add_argument(
        "--page", type=int, default=0, metavar="PORT",
        help="web page port on 127.0.0.1. 0 selects a free port, and -1 disables the page",
    )  # fmt: skip
    up.add_argument(
        "--page-address", default="127.0.0.1", choices=("127.0.0.1", "0.0.0.0"),
        help="address on which the web page listens. The page has no TLS, so use 0.0.0.0 only in a container whose "
        "port is published on the host's 127.0.0.1",
    )  # fmt: skip
    up.add_argument("--log-level", default="INFO", help="log level of the kubelets")
    return root


def main(argv: Sequence[str] | None = None) -> int:
    options = parser().parse_args(argv)
    if options.operator and not options.apply:
        options.apply = [DEPLOY / "crd.yaml", DEPLOY / "crd-backups.yaml", DEPLOY / "rbac.yaml"]
    if not 1 <= options.nodes <= 9:
        parser().error("--nodes must be between 1 and 9")
    if not 0 <= options.port <= 65535 or options.page > 65535:
        parser().error("--port and --page must be port numbers up to 65535")
    missing = [str(path) for path in [*options.apply, *options.samples] if not path.exists()]
    if missing:
        known = "" if all(path.exists() for path in options.samples) else f"; the samples are {_samples()}"
        parser().error(f"no such file: {', '.join(missing)}{known}")
    import asyncio  # Help and completion do not need these slow imports.

    from raftkv_playground import conda, programs

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # An exception also stops the download's process.
    try:
        return asyncio.run(_up(options, programs.find()))
    except conda.DownloadError as error:
        print(f"cannot start: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 0


async def _up(options: argparse.Namespace, programs: Programs) -> int:
    from raftkv_playground.supervisor import Options, Supervisor

    settings = Options(
        nodes=options.nodes,
        port=options.port,
        state_dir=options.state_dir,
        kubeconfig=options.kubeconfig,
        apply=options.apply,
        samples=options.samples,
        images=options.images,
        kubelet=options.kubelet,
        operator=options.operator,
        operator_args=options.operator_args,
        apiserver_args=options.apiserver_args,
        ready_file=options.ready_file,
        timeout_seconds=options.timeout,
        restart_backoff_seconds=options.restart_backoff,
        restart_backoff_limit_seconds=options.restart_backoff_limit,
        node_grace_seconds=options.node_grace,
        log_level=options.log_level,
        page_port=options.page if options.page >= 0 else None,
        page_address=options.page_address,
    )
    try:
        supervisor = Supervisor(settings, programs)
    except OSError as error:
        print(f"cannot start: {error}", file=sys.stderr)
        return 1
    return await supervisor.run()


if __name__ == "__main__":
    raise SystemExit(main())
