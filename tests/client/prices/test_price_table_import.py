"""A hand-written price list is either unambiguous or rejected with a line number."""

from pathlib import Path

import pytest

from tallystick.prices import BookUnreadable, Seller, import_book, open_book, parse_usage

CSV = "model,input,output\nacme-large,1.50,6\nacme-small,0.15,0.60 USD\n"
USAGE = parse_usage("input=1000,cache_read=200,output=100,reasoning=10")


def price(data: str | bytes, model: str = "acme-large", unit: str = "USD") -> int:
    content = data.encode() if isinstance(data, str) else data
    book = import_book(content, seller=Seller("acme"))
    return book.price("acme", model, USAGE, 0, unit=unit).amount_nano


@pytest.mark.parametrize(
    "text",
    [
        CSV,
        "model;input;output\r\nacme-large;1,50;6\r\n\r\n;;\r\n",
        "sep=;\nPrices of 2026;;\n;;\nModel;Input (USD/1M);Output (USD/1M)\nacme-large;1,5;6,00\n",
        "Model\tInput price per 1M tokens\tOutput price per 1M tokens\nacme-large\t1.5\t6.000\n",
        'model,note,output,input\nacme-large,"our best, so far",6,"1,50"\n',
        'model,input,cached input,output\nacme-large,1.5,"1.500 USD",6\n',
        '["acme-large"]\ninput = 1.50\noutput = 6\n',
        '"model";"input";"output";"Remarks"\r\n"acme-large";"1,50E+00";"6";"our\nbest"\r\n',
        '# ours\nunit = "USD per 1M"\nacme-large = {input = 1.5, output = "6,00"}\n',
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_table_price_is_independent_of_file_format_and_encoding(text: str, encoding: str) -> None:
    assert price(text.encode(encoding)) == 1_200 * 1_500 + 110 * 6_000


def test_a_table_may_be_in_another_unit_and_have_free_tokens() -> None:
    text = "model;input EUR;cache_read;output\nm;1,50;free;6,00 EUR\n"
    assert price(text, "m", "EUR") == 1_000 * 1_500 + 110 * 6_000
    book = import_book(b"model,input\nm,1\n", seller=Seller(unit="EUR"))
    assert (book.providers, book.unit_of("own")) == (("own",), "EUR")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("model,input,output\nm,1.5,6\nn,x,6\n", "line 3: input is not a valid price"),
        ('model,input,output\nm,"1,500",6\n', "line 2: input .* can mean 1.500 or 1500"),
        ("model;input;output\nm;1.500;6\n", "line 2: input is '1.500'.*ambiguous.*write 1500"),
        (
            'model,input,output\nm,"1,50",6\nn,1.500,6\n',
            "line 3: input is '1.500'.*ambiguous.*write 1500",
        ),
        ("model,input,output\nm,0,6\n", "line 2: input is 0; write free"),
        ("model,input,output\nm,-1,6\n", "line 2: input is not a valid price.*is negative"),
        (
            "model,input,output\nm,¥1,6\n",
            "line 2: input .*ambiguous currency sign; write CNY or JPY",
        ),
        ("model,input,output\nm,1 EUR,6 USD\n", "line 2: output is in USD, and others are in EUR"),
        ("model,input,output\nm,1,50,6,00\n", "line 2: the row has 5 cells"),
        ("model,input,output\nm,1,6\nm,1,6\n", "line 3: the row is a duplicate of m on line 2"),
        ("model,input,output\nm,,\n", "line 2: the row has no price"),
        ("model,input,output\nm,,6\n", "line 2: the row has no price for input"),
        ("model,input,output\nm,1,6\nTotal,1,6\n", "line 3: the row is a total"),
        ('model,input,output\n"m\nn",1,6\n', "line 3: .*control characters"),
        ("model,input,output\n,1,6\n", "line 2: the row has no model"),
        ("model,input,output\n", "line 1: the table has no models"),
        ("model,input per 1K tokens,output\nm,1,6\n", "line 1: the column 'input per 1K tokens'"),
        ("model,inptu,output\nm,1,6\n", "line 1: the column 'inptu'.*did you mean input"),
        ("model,input,Input price\nm,1,6\n", "line 1: .*same meaning"),
        ('model,input,output\nm,"1,6\n', "line 2: invalid CSV"),
        ("a text\n", "neither a JSON price catalog nor a table"),
        ("[gpt-4.1]\ninput = 1.5\n", r'line 1: .*write \["gpt-4.1"\]'),
        ("[m]\ninput = 1.5\noutput = 0\n", "line 3: .*output is 0; write free"),
        ("[m]\ninput = true\n", "line 2: .*is not a valid price"),
        ("[m]\ninptu = 1\n", "line 2: .*did you mean input"),
        ("input = 1\n", "line 1: input is not a model"),
    ],
)
def test_ambiguous_table_is_rejected_with_a_line_number(text: str, reason: str) -> None:
    with pytest.raises(BookUnreadable, match=reason):
        price(text)


def test_price_far_below_market_produces_a_warning(tmp_path: Path) -> None:
    path = tmp_path / "prices.csv"
    path.write_text("model,input,output\nm,0.0000015,6\n")
    book = open_book(path, seller=Seller("acme"))
    assert "far below market prices" in book.doubts(book.find("acme", "m"), "USD")[0]
