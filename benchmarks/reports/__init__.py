"""The results for people and programs: a Markdown table, JSON and plots."""
