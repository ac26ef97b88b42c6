"""One HTTP connection, request and response, below all endpoints."""
