"""The defaults of a connection to PostgreSQL: whom it verifies, and its encoding."""

from contextlib import closing

import psycopg
import pytest
from tests.apps.gateway import postgresql

from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.postgresql import _needs_verification, parse_url


@pytest.mark.parametrize(
    ("rest", "environment", "expected"),
    [
        ("db.test/x", {}, True),
        ("10.0.0.1:5432/x?sslrootcert=ca.pem", {}, True),
        ("127.0.0.1:1,db.test/x", {}, True),
        ("localhost/x?host=db.test", {}, True),
        ("/x?hostaddr=10.0.0.1", {}, True),
        ("/x", {"PGHOST": "db.test"}, True),
        ("db.test/x?sslmode=prefer", {}, False),
        ("db.test/x", {"PGSSLMODE": "disable"}, False),
        ("localhost:1,[::1]:2,127.0.0.2/x", {}, False),
        ("/x?host=/run/postgresql", {}, False),
    ],
)
def test_only_another_host_is_verified_by_default(monkeypatch, rest, environment, expected):
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    assert _needs_verification(parse_url(f"postgresql://user@{rest}")) == expected


@pytest.fixture(scope="module")
def url():
    with postgresql.running() as server:
        yield server.create_database()


@pytest.mark.thorough
def test_an_unverified_server_is_refused_until_the_url_has_an_sslmode(tmp_path, url):
    named = url.replace("127.0.0.1", "db.test") + "?hostaddr=127.0.0.1"
    with pytest.raises(ConfigurationError, match="sslmode=prefer"):
        Database(tmp_path, named)
    Database(tmp_path, f"{named}&sslmode=prefer").close()


@pytest.mark.thorough
def test_a_database_without_an_encoding_returns_text(tmp_path, url):
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE DATABASE plain ENCODING SQL_ASCII TEMPLATE template0")
    plain = f"{url.rpartition('/')[0]}/plain"
    with closing(Database(tmp_path, plain)) as database, database.connect() as connection:
        assert connection.exec_driver_sql("SELECT '商店'::text").scalar_one() == "商店"
