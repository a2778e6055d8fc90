"""Contracts for import-linter that its own types cannot express."""

from graphlib import CycleError, TopologicalSorter

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, output


class NoModuleCycles(Contract):
    """No module imports itself through others, not even for types or inside a function.

    `acyclic_siblings` only compares the children of one package. It misses cycles through the package's `__init__`, and
    cycles between top-level packages.
    """

    def check(self, graph: ImportGraph, verbose: bool, **_: object) -> ContractCheck:
        importers = {
            module: sorted(graph.find_modules_that_directly_import(module)) for module in sorted(graph.modules)
        }
        try:
            TopologicalSorter(importers).prepare()
        except CycleError as error:
            return ContractCheck(kept=False, metadata={"cycle": error.args[1]})
        return ContractCheck(kept=True)

    def render_broken_contract(self, check: ContractCheck) -> None:
        output.print_error(" -> ".join(check.metadata["cycle"]), bold=False)
        output.print_error("Move what they share into a module below them, or pass it to a constructor.")


class NoImportsOfTestFiles(Contract):
    """No module imports a `test_*.py` or a `conftest.py`: only pytest loads them.

    The wildcards of `forbidden` cannot match a part of a name.
    """

    def check(self, graph: ImportGraph, verbose: bool, **_: object) -> ContractCheck:
        imports = sorted(
            f"{importer} -> {module}"
            for module in graph.modules
            if (name := module.rpartition(".")[2]) == "conftest" or name.startswith("test_")
            for importer in graph.find_modules_that_directly_import(module)
        )
        return ContractCheck(kept=not imports, metadata={"imports": imports})

    def render_broken_contract(self, check: ContractCheck) -> None:
        for line in check.metadata["imports"]:
            output.print_error(line, bold=False)
        output.print_error("Move what they share to tests/support, or to a module beside the tests.")
