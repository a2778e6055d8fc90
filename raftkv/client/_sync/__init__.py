"""The blocking client. Modules that say so in their first line are generated from `raftkv.client._async`."""
