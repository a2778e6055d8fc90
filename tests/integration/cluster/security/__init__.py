"""Authentication, TLS and the audit log."""
