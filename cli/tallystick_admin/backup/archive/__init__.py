"""The files of a backup: their layout, and the code that writes and checks them."""
