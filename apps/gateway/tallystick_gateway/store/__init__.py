"""The SQL database that all workers and replicas of a gateway share."""
