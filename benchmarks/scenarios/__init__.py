"""What is measured. A scenario stores the data that it needs, and runs a load generator against one server."""
