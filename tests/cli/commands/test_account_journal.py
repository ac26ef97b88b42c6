"""Which of a killed command's accounts its repeat adopts."""

from types import SimpleNamespace

from tallystick_cli.support.account_journal import AccountJournal


def test_only_the_signers_existing_accounts_in_the_unit_are_recovered(tmp_path):
    ids = {name: bytes([n]) * 16 for n, name in enumerate(("own", "euro", "other", "unsent"))}
    opened = {"own": ("ann", "USD"), "euro": ("ann", "EUR"), "other": ("bob", "USD")}
    rows = {
        ids[name]: SimpleNamespace(account=ids[name], owner=owner, unit=unit)
        for name, (owner, unit) in opened.items()
    }
    accounts = SimpleNamespace(get_many=lambda wanted, **_: map(rows.get, wanted))
    client, signer = SimpleNamespace(accounts=accounts), SimpleNamespace(principal="ann")
    AccountJournal(tmp_path / "journal").append(ids)
    journal = AccountJournal(tmp_path / "journal")
    assert journal.recover(client, signer, "USD") == {"own": ids["own"]}
