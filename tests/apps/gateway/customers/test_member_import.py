"""Lists of members as people save them."""

from types import SimpleNamespace

import pytest

from tallystick_gateway.customers.member_import import read_members
from tallystick_gateway.problems.errors import Rejected

CENTS = SimpleNamespace(decimals=("USD", 2))


@pytest.mark.parametrize(
    "text",
    [
        "email,name,monthly\nAnn@example.com,安,1200.50\n",
        "sep=;\nStaff\n\nE-Mail;Name;Monthly budget (USD);Team\nann@example.com;安;1.200,50;R&D",
        '"姓名","邮箱","月预算"\n安, ann@example.com ,"$1,200.50",\n,,\nTotal,,1200.50\n',
        "name\tuser\tmonthly_limit\tdaily\n# a comment\n安\tann@example.com\t1200.5 USD\n",
        "email,name,Monthly cap\nann@example.com,安,US$1200.50",
        'email,"Site, floor",name,每月\nann@example.com,3,安,1200.50',
        '[{"email": "ann@example.com", "name": "安", "monthly": 1200.50}]',
        'email,name,monthly\n"Lee, Ann <Ann@example.com>",安,1200.50\n',
        "#,Employee ID,email,name,monthly\n#1,1001,mailto:ann@example.com,安,1200.50\n",
        "Surname,email,name,monthly\nSum,ann@example.com,安,1200.50\nTotal,1 member,,1200.50\n",
    ],
)
def test_forms_of_one_table(text):
    (ann,) = read_members(text, CENTS, "UTC").members
    assert (ann.identity, ann.label, ann.budget) == ("ann@example.com", "安", {"monthly": 120050})


@pytest.mark.parametrize("day", ["1970-01-02", "1970/1/2", "1970年1月2日", "02.01.1970"])
def test_bare_addresses_and_restrictions(day):
    assert [x.identity for x in read_members("a@x.org\n\nb@x.org", CENTS, "UTC").members] == [
        "a@x.org",
        "b@x.org",
    ]
    text = f'member,Valid until,models\nbot,{day},"a, b"'
    (bot,) = read_members(text, CENTS, "Asia/Shanghai").members
    assert (bot.restrictions.expires_at, bot.restrictions.models) == (16 * 3_600, ("a", "b"))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "lists no members"),
        ("name,monthly\nann,5", "needs a header"),
        ("email,montly\na@x,5", "Line 2: .*column montly"),
        ("email,weekly budget\na@x,5", "column weekly budget"),
        *(
            (f"email,{heading}\na@x,5", f"Line 2: .*column {heading}")
            for heading in ("weekly", "yearly", "amount", "credits", "max spend", "cap per team")
        ),
        ('[{"email": "a@x", "budget": {"weekly": 5}}]', "Entry 1: .*column budget"),
        ("email,monthly,currency\na@x,2000,JPY", "Line 2: .*column currency"),
        ("email,monthly,paid in\na@x,2000,yen", "Line 2: .*column paid in"),
        ("Budgets in JPY\nemail,monthly\na@x,2000", "Line 1: It declares another unit"),
        ("Staff\nemail,monthly\na@x,2000", r"Line 1: .*monthly \(USD\)"),
        ("email,monthly ₺\na@x,5", "column monthly ₺"),
        ("email,leaves on\na@x,2030-01-31", "Line 2: .*column leaves on"),
        ("email,state\na@x,suspended", "Line 2: .*column state"),
        ("email,status\na@x,On leave", "Line 2: Cannot tell from On leave"),
        ("email,Spend\na@x,20元", "column Spend"),
        ("user_email,max_budget\na@x,20", "column max_budget"),
        ("address,type\na@x,Member\nb@x,Member", "needs a header"),
        ("email,enabled\na@x,false", "are disabled"),
        ('[{"email": "a@x"}, {"email": "A@x"}]', "Entry 2: a@x is listed twice"),
        ('{"users": [1]}', "not a valid JSON list"),
        pytest.param('{"a":' * 50_000, "not a valid JSON list", id="deep"),
        pytest.param("@" * 30_000 + " x", "Line 1 has more than", id="long line"),
        pytest.param("email\n" + "a@x\n" * 15_000, "has 15001 rows", id="many rows"),
        pytest.param("email" + ",x" * 200, "more than 200 columns", id="many columns"),
        pytest.param("x" * 1_000_001, "file has more than", id="large"),
        ("email,monthly (EUR)\na@x,5", r"column monthly \(EUR\)"),
        ("email,monthly €\na@x,5", "column monthly €"),
        ('"email,monthly"\n"a@x,5"', "needs a header"),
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
        ("a@x,5\nemail,monthly\nz@x,5", "Line 1: It is above the header"),
        ("```\nemail\na@x\n```", "Line 4: ``` is not one"),
        ('email,name\na@x,"Ann', "quotes are unbalanced"),
        ("email\na\x1b[0m@x", "printable"),
    ],
)
def test_doubtful_tables_are_refused_with_the_cause(text, reason):
    with pytest.raises(Rejected, match=reason):
        read_members(text, CENTS, "UTC")


EXPORTS = {
    "Entra ID": (
        (
            "userPrincipalName,displayName,mail,userType,accountEnabled,postalCode\n"
            "a1@x.org,Ann Lee,ann@x.org,Member,True,10115\n"
            "ben@x.org,Ben Wu,,Member,True,\n"
            "c1@x.org,Cy,cy@x.org,Member,False,\n"
        ),
        ["userType", "postalCode"],
    ),
    "Okta": (
        (
            "User Id,Login,First Name,Last Name,Primary Email,Secondary Email,Status\n"
            "00u1,ann,Ann,Lee,ann@x.org,ann@home.org,ACTIVE\n"
            "00u2,ben,Ben,Wu,ben@x.org,,PASSWORD_EXPIRED\n"
            "00u3,cy,Cy,,cy@x.org,,DEPROVISIONED\n"
        ),
        ["User Id", "Login", "Secondary Email"],
    ),
    "Google Workspace": (
        (
            "First Name [Required],Last Name [Required],"
            "Email Address [Required],Status [READ ONLY],"
            "Storage limit [READ ONLY],\n"
            "Ann,Lee,ann@x.org,Active,30,x\nBen,Wu,ben@x.org,Active,\nCy,,cy@x.org,Suspended,\n"
        ),
        ["Storage limit [READ ONLY]", "#6"],
    ),
    "Slack": (
        (
            "username,email,status,has-2fa,fullname,displayname,expiration-timestamp\n"
            "ann,ann@x.org,Member,1,Ann Lee,a,\nben,ben@x.org,Admin,0,Ben Wu,b,\n"
            "cy,cy@x.org,Deactivated,0,Cy,c,\n"
        ),
        ["username", "has-2fa", "displayname", "expiration-timestamp"],
    ),
    "Keycloak": (
        """{"realm": "staff", "users": [
        {"email": "ann@x.org", "firstName": "Ann", "lastName": "Lee", "notBefore": 0},
        {"username": "ben@x.org", "firstName": "Ben", "lastName": "Wu", "enabled": true},
        {"email": "cy@x.org", "enabled": false, "access": {"view": true}}]}""",
        ["notBefore", "access"],
    ),
    "Authentik": (
        """{"results": [{"pk": 1, "name": "Ann Lee", "email": "ann@x.org", "is_active": true},
        {"name": "Ben Wu", "email": "ben@x.org"}, {"email": "cy@x.org", "is_active": false}]}""",
        ["pk"],
    ),
}


@pytest.mark.parametrize("system", EXPORTS)
def test_an_export_gives_its_active_people_and_names_what_is_left_out(system):
    text, ignored = EXPORTS[system]
    staff = read_members(text, CENTS, "UTC")
    people = {member.identity: member.label for member in staff.members}
    assert people == {"ann@x.org": "Ann Lee", "ben@x.org": "Ben Wu"}
    assert (staff.ignored_columns, staff.disabled) == (ignored, ["cy@x.org"])


@pytest.mark.parametrize(
    ("heading", "off", "on"),
    [("suspended", "true", "false"), ("Disabled?", "x", ""), ("active", "FALSCH", "Y")],
)
def test_a_disabled_person_gets_no_key(heading, off, on):
    text = f"email,status,{heading}\na@x,Active,{off}\nb@x,Active,{on}\nc@x,Terminated,{on}"
    staff = read_members(text, CENTS, "UTC")
    assert ([each.identity for each in staff.members], staff.disabled) == (["b@x"], ["a@x", "c@x"])


def test_any_flag_of_googles_json_disables_a_person():
    text = """{"users": [{"primaryEmail": "a@x", "suspended": false, "archived": true},
    {"primaryEmail": "b@x", "suspended": true}, {"primaryEmail": "c@x", "id": "1071"}]}"""
    assert read_members(text, CENTS, "UTC").disabled == ["a@x", "b@x"]


def test_a_list_without_amounts_needs_no_unit():
    text = "Budgets in JPY\nemail,end date,currency\na@x,1970-01-02,JPY\nAsk Ann for changes."
    (member,) = read_members(text, CENTS, "UTC").members
    assert (member.identity, member.budget, member.restrictions.expires_at) == ("a@x", {}, 86_400)
