"""A number with its noun, for messages."""


def plural(number: float, one: str, several: str = "") -> str:
    """Return "1 clip" or "2 clips". Give both forms where a verb follows: plural(2, "clip is", "clips are")."""
    digits = f"{number:g}" if isinstance(number, float) and not number.is_integer() else str(int(number))
    return f"{digits} {one if number == 1 else several or one + 's'}"
