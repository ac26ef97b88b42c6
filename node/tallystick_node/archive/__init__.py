"""What a running node does with the archive: it signs, installs, deletes and reads old log."""
