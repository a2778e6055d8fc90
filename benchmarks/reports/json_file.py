"""The results of every round as JSON (`--json`)."""

import json
from pathlib import Path

from benchmarks.runner.cell import Cell


def write(path: Path, cells: list[Cell], machine: dict[str, str], command: str) -> None:
    """Write all results to a file."""
    document = {
        "command": command,
        "machine": machine,
        "cells": [
            {
                "members": cell.members,
                "tls": cell.tls,
                "work": cell.work,
                "title": cell.title,
                "load": cell.load.replace("×", "x"),
                "unit": cell.unit,
                "figures": cell.figures,
                "cpu_us": cell.cpu,
                "latency_ms": cell.latency_ms,
                "saturated": cell.saturated,
                "requests": cell.requests,
                "ratios": cell.ratios,
                "others": cell.others,
                "repeated": cell.repeated,
                "elections": cell.elections,
                "failure": cell.failure,
            }
            for cell in cells
        ],
    }
    path.write_text(json.dumps(document, indent=1) + "\n")
