"""raftctl as a program: its start, its connections, its streams and the terminal."""
