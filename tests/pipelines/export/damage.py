"""What a failing disk, an interrupted copy or a slip of the hand does to a file."""

HARMS = ("missing", "truncated", "bytes")


def harm(path, kind):
    """The file is changed in place, so its hard links are harmed too, unless it is deleted."""
    if kind == "missing":
        path.unlink()
        return
    with path.open("r+b") as file:
        if kind == "truncated":
            file.truncate(path.stat().st_size // 2)
        else:
            file.seek(600)
            file.write(b"sixteen bad byte")
