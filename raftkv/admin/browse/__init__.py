"""Reads of the key space that the console and `raftctl` share. They work on any etcd v3 cluster.

tree      lists keys as folders
usage     adds up keys and bytes by prefix
history   finds the versions and the deletions of a key
diff      compares two lists of lines
json_text formats JSON values as lines that a diff can compare
"""
