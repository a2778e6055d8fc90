"""A contract for import-linter, whose wildcards cannot match a part of a name such as `test_*`."""

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, output


class NoImportsOfTestFiles(Contract):
    """No module imports a `test_*.py` or a `conftest.py`: only pytest loads them."""

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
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
