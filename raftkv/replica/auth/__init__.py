"""Authentication, and the check of permissions that precedes the log.

Modules:
    authentication      logs users in, and identifies callers by their tokens
    password_checker    runs bcrypt for clients in turn, and remembers successes
    proposal_check      refuses a write before it is proposed
"""
