"""How a member starts, and what it says when it cannot."""
