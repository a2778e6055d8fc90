"""Members under too much load."""
