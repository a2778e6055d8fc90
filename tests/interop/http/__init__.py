"""HTTP/2, the JSON gateway and the pages, compared with etcd's."""
