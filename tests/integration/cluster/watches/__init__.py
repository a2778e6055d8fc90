"""Watches through failures and under load."""
