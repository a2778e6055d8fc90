"""raftkv as users install it: with the oldest and newest versions that it supports, and beside other etcd packages."""
