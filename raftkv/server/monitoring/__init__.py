"""Health checks, metrics and the other HTTP pages for operators.

- `pages`: the handler of each path.
- `health`: the checks behind /health, /livez and /readyz.
- `metrics`: the metrics of a member. `backup_metrics`, `archiver_metrics` and `certificate_metrics` add to them.
"""
