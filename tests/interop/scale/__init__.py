"""Large stores and many clients, with the memory and disk that etcd needs for them."""
