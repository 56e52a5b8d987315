"""What several pages share: the open datasets, the frame of a page, media files and long work."""
