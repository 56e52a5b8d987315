"""Say in one line why a request to a store failed."""

_AZURE_REFUSALS = ("AuthenticationFailed", "AuthorizationFailure")
_MISSING_CREDENTIALS = ("NoCredentialsError", "PartialCredentialsError", "DefaultCredentialsError")
_AZURE_CREDENTIALS = "AZURE_STORAGE_ACCOUNT_KEY, AZURE_STORAGE_SAS_TOKEN or AZURE_STORAGE_CONNECTION_STRING"


def describe_failure(error: Exception) -> str:
    """Leave out what follows the first line, where Azure's client appends a request ID and the whole response."""
    if getattr(error, "error_code", None) in _AZURE_REFUSALS:
        return f"Azure refused the credentials; check {_AZURE_CREDENTIALS}, and the account's network rules"
    return str(error).strip().partition("\n")[0] or type(error).__name__


def is_refusal(error: BaseException | None) -> bool:
    """Return whether a client's own exception says that the credentials are missing or wrong."""
    is_missing = type(error).__name__ in _MISSING_CREDENTIALS
    return is_missing or getattr(error, "error_code", None) in _AZURE_REFUSALS or getattr(error, "code", None) == 401
