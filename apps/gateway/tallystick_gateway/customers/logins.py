"""Where the console is, and which of its logins a seller can hand out."""

from tallystick_gateway import limits
from tallystick_gateway.customers.rules import normalize
from tallystick_gateway.problems.errors import ConfigurationError, NotFound
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import customers
from tallystick_gateway.store.api_keys import MAIN, ApiKeys
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Login, Role
from tallystick_gateway.store.providers import ProviderStore


def origin_of(settings: Settings) -> str:
    """Returns the address at which browsers reach a gateway, without a trailing slash.

    Raises:
        ConfigurationError: The gateway has no console.
    """
    if settings.console is None:
        raise ConfigurationError(
            "This gateway has no console.", advice="Add `[console]` to gateway.toml, and restart."
        )
    host, _, port = settings.listen.rpartition(":")
    host = "127.0.0.1" if host in {"0.0.0.0", "[::]"} else host  # noqa: S104 - does not bind
    return settings.console.url or f"http://{host}:{port}"


def staff_login(
    database: Database, settings: Settings, role: Role, provider: str = "", person: str = ""
) -> Login:
    """Returns the login of the seller, the operator, or the provider with this name.

    Raises:
        ConfigurationError: The role has no links, the provider does not exist, or `person` is no
            name.
    """
    _require_person(person)
    if role not in {Role.SELLER, Role.OPERATOR, Role.PROVIDER}:
        raise ConfigurationError(f"Invalid role: {role}. Expected seller, operator or provider.")
    if (role is Role.PROVIDER) != bool(provider):
        raise ConfigurationError(
            "A provider name is required for the role `provider`, and not allowed for other roles."
        )
    if not provider:
        return Login(role, "", person)
    joined = {
        x.file.name: x.file.account for x in ProviderStore(database).all() if not x.is_removed
    }
    if provider == settings.name and settings.commission is not None:
        raise ConfigurationError(
            f"{provider} is the hub itself, whose account shows all providers' commission.",
            advice="Use the role seller.",
        )
    if provider == settings.name:
        return Login(role, "", person)  # the gateway's own account
    if provider not in joined:
        raise NotFound(f"Provider {provider} not found.")
    return Login(role, joined[provider], person)


def customer_login(keys: ApiKeys, customer: str, member: str | None, person: str = "") -> Login:
    """Returns the login of a member's API key, or of a customer's main or else its oldest key.

    Raises:
        NotFound: There is no such key that is valid.
    """
    _require_person(person)
    found = customers.get(keys.database, customer)
    for identity in (MAIN, "") if member is None else (normalize(member),):
        for key in keys.select(account=found.account, parent="", member=identity):
            if key.is_valid_at(keys.database.now_ns()):
                return Login(Role.CUSTOMER, key.hash, person)
    raise NotFound(f"{found.name} has no valid API key{f' for {member}' if member else ''}.")


def _require_person(person: str) -> None:
    if not person.isprintable() or len(person) > limits.MAX_PERSON_CHARACTERS:
        most = limits.MAX_PERSON_CHARACTERS
        raise ConfigurationError(f"Invalid person. Expected at most {most} printable characters.")
