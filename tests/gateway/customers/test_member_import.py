"""Lists of members as people save them."""

from types import SimpleNamespace

import pytest

from tallystick_gateway.customers.member_import import read_members
from tallystick_gateway.errors import Rejected

CENTS = SimpleNamespace(decimals=("USD", 2))


@pytest.mark.parametrize(
    "text",
    [
        "email,name,monthly\nAnn@example.com,安,1200.50\n",
        "sep=;\nStaff\n\nE-Mail;Name;Monthly budget (USD);Team\nann@example.com;安;1.200,50;R&D",
        '"姓名","邮箱","月预算"\n安, ann@example.com ,"$1,200.50",\n,,\nTotal,,1200.50\n',
        "name\tuser\tmonthly_limit\tdaily\n# a comment\n安\tann@example.com\t1200.5 USD\n",
        'email,name,monthly\n"Lee, Ann <Ann@example.com>",安,1200.50\n',
        "#,Employee ID,email,name,monthly\n#1,1001,mailto:ann@example.com,安,1200.50\n",
        "Surname,email,name,monthly\nSum,ann@example.com,安,1200.50\nTotal,1 member,,1200.50\n",
    ],
)
def test_forms_of_one_table(text):
    (ann,) = read_members(text, CENTS, "UTC")
    assert (ann.identity, ann.label, ann.budget) == ("ann@example.com", "安", {"monthly": 120050})


@pytest.mark.parametrize("day", ["1970-01-02", "1970/1/2", "1970年1月2日", "02.01.1970"])
def test_bare_addresses_and_restrictions(day):
    assert [x.identity for x in read_members("a@x.org\n\nb@x.org", CENTS, "UTC")] == [
        "a@x.org",
        "b@x.org",
    ]
    (bot,) = read_members(f'member,expires,models\nbot,{day},"a, b"', CENTS, "Asia/Shanghai")
    assert (bot.restrictions.expires_at, bot.restrictions.models) == (16 * 3_600, ("a", "b"))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "lists no members"),
        ("name,monthly\nann,5", "needs a header"),
        ("email,montly\na@x,5", "Line 2: .*column montly"),
        ("email,weekly budget\na@x,", "column weekly budget"),
        ("email,monthly (EUR)\na@x,5", r"column monthly \(EUR\)"),
        ("email,monthly €\na@x,5", "column monthly €"),
        ('"email,monthly"\n"a@x,5"', "Line 2: a@x,5 is not one"),
        ("member,monthly\nbot;5", "Line 2: bot;5 is not one"),
        ("email\na@x b@x", "is not one"),
        ("email,expires\na@x,47514", "Invalid date"),
        ("email,daily,daily\na@x,1,2", "column daily"),
        ("email\na@x\nb@x\nA@x", "Line 4: a@x is listed twice"),
        ("email;monthly\na@x;1.000", "1.000 is ambiguous"),
        ("email,monthly\na@x,1,000", "more cells"),
        ("email,monthly\na@x,-5", "Invalid amount: -5"),
        ("email,monthly\na@x,€5", "Invalid amount"),
        ("email,monthly\n,5", "Line 2: A member needs"),
        ("email,expires\na@x,01/02/2030", "Invalid date"),
        ('email,name\na@x,"Ann', "quotes are unbalanced"),
        ("email\na\x1b[0m@x", "printable"),
    ],
)
def test_doubtful_tables_are_refused_with_the_cause(text, reason):
    with pytest.raises(Rejected, match=reason):
        read_members(text, CENTS, "UTC")
