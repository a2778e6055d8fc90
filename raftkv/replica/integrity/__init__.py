"""Detects damaged or diverged data on a running member, and starts its repair.

Detection:
    scrubber            reads the whole store in the background, to find damage
    state_hashes        hashes the replicated state at an agreed index
    consistency         compares that hash with those of other members

Repair:
    repairs             stops this replica for a repair, and sends the store to members that need one
    value_fetcher       fetches damaged values from other members, so that a snapshot can still be sent
    vote_exchange       asks for the votes of members that are being repaired
"""
