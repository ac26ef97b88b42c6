"""What a running gateway reports about itself, and what needs a person."""
