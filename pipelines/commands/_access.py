"""What `clipmill dashboard` and `clipmill serve` share: the public URL, and the tokens that it needs."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from pipelines.dashboard.common.proxy import PublicUrl
    from pipelines.service.auth.tokens import TokenStore


def _parse(context: click.Context, option: click.Parameter, text: str | None) -> PublicUrl | None:
    if text is None:
        return None
    from pipelines.dashboard.common.proxy import PublicUrl

    try:
        return PublicUrl.parse(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


public_url_option = click.option(
    "--public-url",
    "public",
    metavar="URL",
    callback=_parse,
    help="Where people reach it through a proxy, such as https://example.org/clipmill. Requires a token.",
)


def open_tokens(why_needed: str) -> TokenStore:
    """Return the tokens. If there is a reason to need one and none is valid, say so and exit."""
    from pipelines.commands.curate import refuse
    from pipelines.service.auth.tokens import TokenError, TokenStore, default_path

    tokens = TokenStore(default_path())
    if tokens.is_in_use() and not why_needed:
        click.echo(
            f"There are tokens in {tokens.path}, so you need one too: clipmill token make NAME --role admin", err=True
        )
    try:
        if why_needed and all(token.expired for token in tokens.tokens()):
            refuse(f"{why_needed}, so a token is needed: clipmill token make NAME --role admin")
    except TokenError as error:
        refuse(str(error))
    return tokens
