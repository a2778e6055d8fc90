"""Members that join, leave, return, or belong to another history."""
