"""Runs one target with atheris: `python -m tests.unit.fuzz.guided MODULE TARGET LIBFUZZER_ARGUMENT …`.

Each target needs a process, because atheris instruments raftkv while it is imported, and never returns.
"""

import importlib
import logging
import sys

if __name__ == "__main__":
    import atheris

    program, module, name, *arguments = sys.argv
    # Instrumenting is slow, so import only what this target needs.
    with atheris.instrument_imports(include=["raftkv"]):
        (target,) = (one for one in importlib.import_module(module).TARGETS if one.name == name)

    # Targets look for logged errors, so these must be created, although they are not printed.
    logging.basicConfig(level=logging.ERROR, handlers=[logging.NullHandler()])
    atheris.Setup([program, *arguments], target.check)
    atheris.Fuzz()
