"""What a running node does for its operator: joining, key rotation and log repair."""
