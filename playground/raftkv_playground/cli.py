"""The ``raftkv playground`` command, which runs a local Kubernetes API, nodes and the RaftKV operator."""

from __future__ import annotations

import argparse
import asyncio
import importlib
import sys
from collections.abc import Sequence
from pathlib import Path

DEPLOY = Path(__file__).parent / "deploy"
"""Directory of RaftKV's manifests and samples: a symlink to ``deploy`` in the repository, and a copy in a wheel."""
SAMPLES = DEPLOY / "samples"
COMPONENTS = {
    "controllers": "raftkv_playground.controllers.manager",
    "kubelet": "raftkv_playground.kubelet.main",
}
"""Subcommands that run one component in this process, mapped to the module that provides its ``main(argv)``.

The supervisor runs the same modules as child processes.
"""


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
        prog="raftkv playground", description="A local Kubernetes API with nodes, and the RaftKV operator on it."
    )
    commands = root.add_subparsers(dest="command", required=True, metavar="COMMAND")
    up = commands.add_parser(
        "up",
        help="start everything and stay until Ctrl-C",
        description="Start API server, controllers, nodes and operator as local processes; stay until Ctrl-C.",
        formatter_class=_Defaults,
    )
    up.add_argument("--nodes", type=int, default=3, help="how many nodes (1 to 9), named node-1, node-2, ...")
    up.add_argument("--port", type=int, default=0, help="port of the API on 127.0.0.1; 0 takes a free one")
    up.add_argument(
        "--state-dir", type=Path, help="where everything is kept; without it a temporary folder, removed at the end"
    )
    up.add_argument("--kubeconfig", type=Path, help="where to write the kubeconfig; without it in the state folder")
    up.add_argument(
        "--apply", type=Path, action="append", default=[], metavar="PATH",
        help="manifests to apply before the operator starts; repeatable. Without any: RaftKV's CRD and roles",
    )  # fmt: skip
    up.add_argument(
        "--sample", type=sample, action="append", default=[], metavar="PATH", dest="samples",
        help="manifests to apply when the operator runs, or the name of a sample that comes with RaftKV: "
        f"{_samples()}; repeatable",
    )  # fmt: skip
    up.add_argument(
        "--image", action="append", default=[], metavar="NAME[:TAG]=COMMAND", dest="images",
        help="let pods run one more image: the last part of its name, and what to execute for it; repeatable",
    )  # fmt: skip
    up.add_argument(
        "--no-kubelet", action="store_false", dest="kubelet",
        help="start without nodes: pods stay pending until something else runs them",
    )  # fmt: skip
    up.add_argument("--no-operator", action="store_false", dest="operator", help="start without the operator")
    up.add_argument(
        "--operator-arg", action="append", default=[], dest="operator_args", metavar="ARG",
        help="one more argument for the operator; repeatable",
    )  # fmt: skip
    up.add_argument("--ready-file", type=Path, help="written when all is ready, with the kubeconfig's path")
    up.add_argument("--timeout", type=float, default=60.0, metavar="SECONDS", help="limit for each step of the start")
    up.add_argument(
        "--restart-backoff", type=float, default=1.0, metavar="SECONDS",
        help="delay before the second restart in a row of a container; it doubles",
    )  # fmt: skip
    up.add_argument("--restart-backoff-limit", type=float, default=30.0, metavar="SECONDS", help="where it ends")
    up.add_argument(
        "--node-grace",
        type=float,
        default=40.0,
        metavar="SECONDS",
        help="a node that is silent for so long is not ready",
    )
    up.add_argument(
        "--page", type=int, default=0, metavar="PORT",
        help="port of the page that shows the cluster, on 127.0.0.1; 0 takes a free one, -1 none",
    )  # fmt: skip
    up.add_argument("--log-level", default="INFO", help="of the parts' logs")
    for name in COMPONENTS:
        commands.add_parser(name, help=f"run only the {name}", add_help=False)
    return root


def main(argv: Sequence[str] | None = None) -> int:
    arguments = list(sys.argv[1:] if argv is None else argv)
    if arguments and arguments[0] in COMPONENTS:
        component = importlib.import_module(COMPONENTS[arguments[0]])
        code: int = component.main(arguments[1:])
        return code
    options = parser().parse_args(arguments)
    if options.operator and not options.apply:
        options.apply = [DEPLOY / "crd.yaml", DEPLOY / "crd-backups.yaml", DEPLOY / "rbac.yaml"]
    if not 1 <= options.nodes <= 9:
        parser().error("--nodes must be 1 to 9")
    missing = [str(path) for path in [*options.apply, *options.samples] if not path.exists()]
    if missing:
        known = "" if all(path.exists() for path in options.samples) else f"; the samples are {_samples()}"
        parser().error(f"no such file: {', '.join(missing)}{known}")
    return asyncio.run(_up(options))


async def _up(options: argparse.Namespace) -> int:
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
        ready_file=options.ready_file,
        timeout_seconds=options.timeout,
        restart_backoff_seconds=options.restart_backoff,
        restart_backoff_limit_seconds=options.restart_backoff_limit,
        node_grace_seconds=options.node_grace,
        log_level=options.log_level,
        page_port=options.page if options.page >= 0 else None,
    )
    try:
        supervisor = Supervisor(settings)
    except OSError as error:
        print(f"cannot start: {error}", file=sys.stderr)
        return 1
    return await supervisor.run()


if __name__ == "__main__":
    raise SystemExit(main())
