"""The leader's write path: admission, verification, batching and responses."""
