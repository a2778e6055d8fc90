"""Programs for people who study or operate a cluster."""
