"""Released versions of raftkv: their programs, and samples of the data that they have written."""
