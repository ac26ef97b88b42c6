"""The place that holds the files of a backup or an archive: a directory or an S3 bucket."""
