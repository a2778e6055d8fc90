"""etcd's flags and tools, and operators' runbooks and Compose files."""
