"""The programs that generate load. Each is named after what it sends, and checks every response."""
