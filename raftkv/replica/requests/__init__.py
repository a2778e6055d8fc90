"""Requests that need more than one proposal: reads, logins, lease renewals and membership changes."""
