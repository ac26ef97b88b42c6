"""Schema version 6: moves the bindings of single sign-on from `documents` to `people`."""

from typing import Final

from tallystick_gateway.store.migrations.migration import Migration

_TABLES: Final = """
CREATE TABLE people (
    account TEXT NOT NULL, person_id TEXT NOT NULL, member_id TEXT NOT NULL, issuer TEXT NOT NULL,
    logged_in_at BIGINT NOT NULL, mac {bytes}, PRIMARY KEY (account, person_id));
CREATE INDEX ix_people_member_id ON people (member_id);
ALTER TABLE logins ADD person_id TEXT NOT NULL DEFAULT ''
"""
# These sessions have no `person_id`, so a later login could not end them when a role is lost.
_END_PERSONAL_SESSIONS: Final = "DELETE FROM logins WHERE person <> '' AND NOT is_link"


def migrate(migration: Migration) -> None:
    """Counts the upgrade as everybody's last login. A person whose member a full team has forgotten
    is bound to no member, and so stays removed.
    """
    migration.run(_TABLES)
    migration.run(_END_PERSONAL_SESSIONS)
    member_ids = {(row["account"], row["identity"]): row["id"] for row in migration.rows("members")}
    rows = []
    for name, identity in migration.documents("member ").items():
        account, _, person_id = name.partition(" ")
        rows.append(
            {
                "account": account,
                "person_id": person_id,
                "member_id": member_ids.get((account, identity), ""),
                "issuer": "",
                "logged_in_at": migration.now_s,
            }
        )
    migration.put("people", rows)
