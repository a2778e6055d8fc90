"""The steps of `raftctl revert`, which puts keys of a running cluster back as they were, as new revisions.

`deleted` finds the revision before a deletion, `sources` and `archive` read the keys, `plan` decides what to write,
`diff` describes the plan, `transactions` divides it, and `writing` sends it. `import` shares these steps, and the flags
in `options`.
"""
