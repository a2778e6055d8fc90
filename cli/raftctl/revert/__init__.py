"""revert: put keys of a running cluster back as they were, as new revisions.

`sources` reads the keys, `plan` decides what to write, `diff` describes that, and `writing` sends the transactions.
"""
