"""Reading, searching and showing keys."""
