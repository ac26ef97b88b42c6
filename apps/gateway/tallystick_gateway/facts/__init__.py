"""What is known about a model: from its server's list, and from the bundled price catalog."""
