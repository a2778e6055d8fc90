"""etcd's clients in Go and Python, while members fail, drain or refuse them."""
