"""macOS as far as Linux can emulate it, and Windows under Wine (docs/decisions/0024)."""
