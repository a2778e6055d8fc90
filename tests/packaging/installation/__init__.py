"""raftkv as users install it: from a git URL, by the tutorial, with its extras, and beside other etcd packages."""
