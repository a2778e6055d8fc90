"""The same requests get the same responses from etcd and raftkv."""
