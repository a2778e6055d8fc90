"""The commands, with their flags and help. `raftctl.main` names the module of each, and `kv` shows how to write one."""
