"""What to answer to a request that does not fit its route.

FastAPI's own answer repeats the input. That fails with status 500 if it is deeply nested or holds a NaN.
"""

from fastapi.exceptions import RequestValidationError


def validation_message(error: RequestValidationError) -> str:
    """Name each wrong field and its fault, without its value."""
    faults = [f"{'.'.join(str(part) for part in each['loc'])}: {each['msg']}" for each in error.errors()]
    return "; ".join(faults)
