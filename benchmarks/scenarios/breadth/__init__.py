"""The rows of `python -m benchmarks breadth`: one for each kind of work that users ask of raftkv."""
