"""Measure raftkv against etcd, or against another commit. The default command is `run`."""

import argparse
import shlex
import signal
import sys

from benchmarks.commands import (
    backup_cost,
    breadth,
    cloud,
    compare,
    embed,
    failover,
    fleet,
    kubernetes,
    outage,
    pairs,
    run,
    shell,
)

PROGRAM = "python -m benchmarks"
COMMANDS = {
    "run": run,
    "compare": compare,
    "breadth": breadth,
    "fleet": fleet,
    "pairs": pairs,
    "failover": failover,
    "outage": outage,
    "cloud": cloud,
    "kubernetes": kubernetes,
    "shell": shell,
    "backup-cost": backup_cost,
    "embed": embed,
}


def main(argv: list[str]) -> int:
    """Run a subcommand. Return the exit status: 1 if a response was wrong or a server failed, 2 if it cannot start."""
    if not argv or (argv[0].startswith("-") and argv[0] not in ("-h", "--help")):
        argv = ["run", *argv]
    options = _parser().parse_args(argv)
    options.command_line = f"{PROGRAM} {shlex.join(argv)}"
    status: int = COMMANDS[options.command].main(options)
    return status


def _parser() -> argparse.ArgumentParser:
    verbatim = argparse.RawDescriptionHelpFormatter
    first_examples = _examples([f"{name} {module.EXAMPLES[0]}" for name, module in COMMANDS.items()])
    parser = argparse.ArgumentParser(PROGRAM, description=__doc__, epilog=first_examples, formatter_class=verbatim)
    commands = parser.add_subparsers(title="commands", dest="command", required=True)
    for name, module in COMMANDS.items():
        text = module.__doc__ or ""
        examples = _examples([f"{name} {example}" for example in module.EXAMPLES])
        command = commands.add_parser(
            name, help=text.partition("\n")[0], description=text, epilog=examples, formatter_class=verbatim
        )
        module.add_arguments(command)
    return parser


def _examples(lines: list[str]) -> str:
    return "examples:\n" + "\n".join(f"  {PROGRAM} {line}" for line in lines)


if __name__ == "__main__":
    # On SIGTERM, stop the servers and remove their data before exiting.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
