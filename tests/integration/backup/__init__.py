"""Continuous backup on real processes, with the mistakes that operators make, in a directory and on S3."""
