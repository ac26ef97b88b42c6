"""Makes a consistent backup out of the files that survive. Start at survey.py."""
