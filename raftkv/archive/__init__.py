"""Continuous backup: an archive of full copies and changes, from which any moment can be restored."""
