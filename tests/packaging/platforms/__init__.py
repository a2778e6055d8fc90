"""macOS and Windows, as far as Linux can emulate them (docs/decisions/0024)."""
