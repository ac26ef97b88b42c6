"""No command drops the value of a repeated option."""

import pytest
from tests.cli.commands.command_line import at_once, cluster, market, run

from tallystick import InvalidArgument
from tallystick_cli import command_table
from tallystick_cli.command_table import entries

__all__ = ["at_once", "cluster", "market", "run"]


def commands(command, path):
    yield path, command
    for name, each in getattr(command, "commands", {}).items():
        yield from commands(each, f"{path} {name}")


def parse(command, *words):
    """Returns the options' values as the command's own parser reads them."""
    return command.make_parser(command.context_class(command)).parse_args([*words])[0]


@pytest.mark.usefixtures("run")  # which builds each command only once
@pytest.mark.parametrize("name", entries())
def test_every_option_keeps_all_its_values_or_is_refused(name):
    for path, command in commands(command_table.load(name), name):
        for option in (each for each in command.params if each.param_type_name == "option"):
            first, last, long_name = option.opts[0], option.opts[-1], max(option.opts, key=len)
            if option.secondary_opts:
                same, other = [first, last], [first, option.secondary_opts[0]]
            elif option.is_flag:
                continue
            else:
                same, other = [first, "1", last, "1"], [f"{long_name}=1", last, "2"]
            parse(command, *same)
            if option.multiple:
                assert parse(command, *other)[option.name] == ["1", "2"], (path, long_name)
            else:
                with pytest.raises(InvalidArgument, match=long_name):
                    parse(command, *other)


METER_LISTS = [
    *((x, "--usage") for x in ("meter", "capture", "reprice", "market", "prices charge")),
    *((x, "--price") for x in ("shop", "gateway init", "gateway join")),
]


@pytest.fixture
def command_at(run):  # noqa: ARG001 - it builds each command only once
    def find(path):
        name = path.split()[0]
        return dict(commands(command_table.load(name), name))[path]

    return find


@pytest.mark.parametrize(("path", "option"), METER_LISTS)
def test_lists_merge_unless_they_share_a_meter(command_at, path, option):
    def merge(*values):
        words = [word for each in values for word in (option, each)]
        return parse(command_at(path), *words)[option.removeprefix("--")]

    assert merge("cache_read=3", "input=1,output=4") == "cache_read=3,input=1,output=4"
    for values in (
        ["input=1,output=4, input=2"],
        ["input=1,output=4", " input =2"],
        ["input=1", "output=4", "input=1"],
        ["input=1", ""],
        ["7", "input=1"],
    ):
        with pytest.raises(InvalidArgument, match=option):
            merge(*values)


def test_a_vouchers_files_are_not_merged(command_at):
    with pytest.raises(InvalidArgument, match="--usage"):
        parse(command_at("channel voucher"), "--usage=a=1", "--usage=b=2")


def test_the_error_shows_no_secret_and_spares_completion(command_at):
    command, words = command_at("dev"), ["--upstream-key", "sk-1", "--upstream-key", "sk-2"]
    command.make_context("dev", [*words], resilient_parsing=True)
    with pytest.raises(InvalidArgument) as caught:
        parse(command, *words)
    assert "sk-" not in str(caught.value)


@pytest.fixture
def do(run, market, at_once, tmp_path):  # noqa: ARG001 - fixtures
    def succeed(line):
        ran = run(*line.split(), "--json")
        assert ran.exit_code == 0, ran.err
        return ran.json

    (tmp_path / "prices.csv").write_text("model,input,output\nchat,1,4\ncode,1,4\n")
    succeed("card publish --from prices.csv --provider bob --unit USD --in 0 -k bob")
    succeed("account open bob --unit USD")
    return succeed


def test_usage_in_parts_is_charged_and_repriced_whole(do):
    usage = "--usage input=10000000 --usage output=1000000"
    paid = do(f"meter till bob.usd --model chat {usage} --model chat")
    assert paid["amount"] == "14000000000"
    hold = do(f"reserve till bob.usd 20 USD --card {paid['card']} --model chat")["hold"]
    assert do(f"capture {hold} {usage} --final")["captured"] == "14000000000"
    less = "--usage input=9000000 --usage output=1000000"
    assert do(f"reprice {paid['receipt']['sequence']} {less} -k bob")["refunded"] == "1000000000"


@pytest.mark.parametrize("second", ["output=1", "input=1"])
def test_usage_of_two_models_is_refused(do, run, second):
    line = f"meter till bob.usd --model chat --usage input=1 --model code --usage {second}"
    refused = run(*line.split())
    assert (refused.exit_code, "--model" in refused.err) == (2, True)
    assert do("account show bob.usd")["available"] == "0"
