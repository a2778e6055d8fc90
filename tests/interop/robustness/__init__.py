"""etcd's robustness checks, run against real members of raftkv."""
