"""The printer of each value of --write-out."""

from raftctl.printers import Printer
from raftctl.printers.fields import FieldsPrinter
from raftctl.printers.json import JsonPrinter
from raftctl.printers.protobuf import ProtobufPrinter
from raftctl.printers.simple import SimplePrinter
from raftctl.printers.table import TablePrinter

_PRINTERS: dict[str, type[Printer]] = {
    "fields": FieldsPrinter,
    "json": JsonPrinter,
    "protobuf": ProtobufPrinter,
    "simple": SimplePrinter,
    "table": TablePrinter,
}


def make_printer(form: str, *, hexadecimal: bool, value_only: bool = False) -> Printer:
    """Return the printer of an output format."""
    if form == "yaml":
        # Imported here because YAML and the types of Kubernetes would slow down every command.
        from raftctl.printers.yaml import YamlPrinter

        return YamlPrinter(hexadecimal=hexadecimal)
    return _PRINTERS[form](hexadecimal=hexadecimal, value_only=value_only)
