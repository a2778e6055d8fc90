"""The logic that the asynchronous and the blocking client share."""
