"""Health checks, metrics and the other HTTP pages for operators."""
