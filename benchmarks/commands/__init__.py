"""The subcommands. Each module has `EXAMPLES`, `add_arguments` and `main`, and its docstring is its help."""
