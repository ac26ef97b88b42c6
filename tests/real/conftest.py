"""Two llama-servers, a fake one, a node and a gateway, shared by all tests of this folder."""

import pytest
from anyio.from_thread import start_blocking_portal
from tests.apps.gateway import fake_model
from tests.real.llama import CHAT_OPTIONS, EMBEDDING_OPTIONS, llama_server
from tests.real.shop import open_shop


@pytest.fixture(scope="session")
def chat_server(tmp_path_factory):
    with llama_server(tmp_path_factory.mktemp("chat") / "log", *CHAT_OPTIONS) as server:
        yield server


@pytest.fixture(scope="session")
def embedding_server(tmp_path_factory):
    with llama_server(tmp_path_factory.mktemp("embed") / "log", *EMBEDDING_OPTIONS) as server:
        yield server


@pytest.fixture(scope="session")
def fake_vllm():
    """For what llama-server cannot serve. It runs in a thread, because the tests block."""
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(fake_model.running("vllm")) as model,
    ):
        yield model


@pytest.fixture(scope="session")
def shared_shop(tmp_path_factory, chat_server, embedding_server, fake_vllm):
    home = tmp_path_factory.mktemp("shop") / "ledger"
    chat = dict.fromkeys(("smol", "brief", "long"), chat_server.url)
    with open_shop(home, **chat, mini=embedding_server.url, fake=fake_vllm.url) as shop:
        yield shop


@pytest.fixture
def llama(chat_server):
    """The chat server, without the tasks of earlier tests."""
    chat_server.take_tasks(0)
    return chat_server


@pytest.fixture
def shop(shared_shop):
    """The gateway, without the charges of earlier tests."""
    shared_shop.take_charge()
    return shared_shop
