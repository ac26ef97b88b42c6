"""Creates and manages local clusters for development and testing."""
