"""Scales, currencies and column headings of price lists are read exactly or refused."""

import pytest

from tallystick.prices import BookUnreadable, Seller, import_book

HEAD = "model,input,output"
SETTLE = r".*as in 'input \(USD per 1M tokens\)'"
STATED = "model,input (USD/1M),output (USD/1M)"
PER_MILLION, PER_THOUSAND, PER_TOKEN = "m,3,15", "m,0.003,0.015", "m,3e-06,0.000015"
EXPECTED = {"input": 3_000_000_000, "output": 15_000_000_000}


def read(text, seller_unit="USD"):
    """Returns the currency, and the prices of model m in nano-units per million tokens."""
    book = import_book(text.encode(), seller=Seller(unit=seller_unit))
    card = book.card("own", 0, book.unit_of("own"))
    lines = [line for line in card.lines_of("m") if line.same_as is None]
    return card.unit, {line.meter.label: line.price for line in lines}


SCALES = [
    *(
        (text, PER_THOUSAND)
        for text in (
            *("per 1K tokens", "per 1k", "/1K", "/ 1K Tokens", "per thousand tokens", "per kTok"),
            *("per 1000 tokens", "per 1 000 tokens", "pro 1.000 Token", "per one thousand"),
            *("for a thousand tokens", "PER 1K TOKENS", "每千tokens", "/千 Token", "每1000个token"),
            *("per-1k-tokens", "1Kトークンあたり", "per 10^3 tokens"),
        )
    ),
    *((text, PER_TOKEN) for text in ("per token", "/token", "per 1 token", "每个token")),
    *(
        (text, PER_MILLION)
        for text in ("per 1M tokens", "/MTok", "per million", "/M", "每百万tokens", "/100万tokens")
    ),
    ("每万tokens", "m,0.03,0.15"),
    ("per 100K tokens", "m,0.3,1.5"),
]


@pytest.mark.parametrize(("scale", "row"), SCALES)
def test_declared_price_scale_is_applied_in_any_position(scale, row):
    _, first, second = row.split(",")
    for text in (
        f"Prices: {scale},,\n{HEAD}\n{row}",
        f"{HEAD}\n{row}\n\n* All prices {scale}",
        f"model,Input ({scale}),Output price {scale}\n{row}",
        f"{HEAD},unit\n{row},{scale}",
        f"# Prices {scale}\n[m]\ninput = {first}\noutput = {second}",
    ):
        assert read(text) == ("USD", EXPECTED), text


@pytest.mark.parametrize(
    "text",
    [
        f"Prices per 1,000 tokens\n{HEAD}\n{PER_THOUSAND}",
        f"{HEAD},notes\n{PER_THOUSAND},per 1K tokens",
        f"{HEAD},per\n{PER_THOUSAND},1000\nn,1,2,1M",
        f"Model (prices per 1K),input,output\n{PER_THOUSAND}",
        f"{HEAD},USD per 1K tokens\n{PER_THOUSAND}",
        f"{HEAD}\nm,$0.003/1K,$15 / MTok",
        f"Model,Input (USD/1K),Output (USD/1K)\n{PER_THOUSAND}",
        f"model,inputPer1KTokens,output_cost_1k\n{PER_THOUSAND}",
        f"model,Price per 1K input tokens,$/1K output\n{PER_THOUSAND}",
        f"model,input_cost_per_token,output_cost_per_token\n{PER_TOKEN}",
        f"model,input_token_price,output_token_price\n{PER_MILLION}",
        f"MODEL,INPUT PER 1M,OUTPUT PER 1M\n{PER_MILLION}",
        f"model_name,input_price_per_mtok,output_usd_per_1m,provider\n{PER_MILLION},acme",
        f"Model ID,Prompt cost,Completion cost in USD\n{PER_MILLION}",
        f"name,price_in,price_out\n{PER_MILLION}",
        f"Modell,Eingabe,Ausgabe\n{PER_MILLION}",
        f"模型名称,输入价格(美元/百万tokens),输出价格,厂商\n{PER_MILLION},通义千问",
        "Provider,Model Name,Model ID,Context Window,Input,Output\nA,Big,m,128K,$3.00 ,$15.00",
        f"{HEAD},cached input,cache write\n{PER_MILLION},-,N/A",
        f"{HEAD}\n,USD/1K,(USD per 1K tokens)\n{PER_THOUSAND}",
        f"Unit,1K tokens,\n{HEAD}\n{PER_THOUSAND}",
        f"{HEAD},notes\n{PER_MILLION},<b>flagship</b>; A/B test; 1M context; 128K tokens",
        f"1K tokens are 750 words\n{STATED},notes\n{PER_MILLION},search is 9 EUR per 1K calls",
        f"{STATED}\n# old,1,2\n{PER_MILLION}\nAsk us for a quote, or call",
        'unit = "usd"\n[m]\ninput = 3\noutput = 15\ncache_read = "-"',
        'unit = "USD/1K"\n[m]\nprompt = 0.003\ncompletion = 0.015',
    ],
)
def test_common_layouts_give_the_same_prices(text):
    assert read(text) == ("USD", EXPECTED)


@pytest.mark.parametrize(
    ("heading", "meter"),
    [
        ("Cached Input ($/1M)", "cache_read"),
        ("input (cache hit)", "cache_read"),
        ("cache_read_input_token_cost", "cache_read"),
        ("输入(缓存命中)", "cache_read"),
        ("Cache Hits & Refreshes", "cache_read"),
        ("Cache creation", "cache_write"),
        ("5m cache writes", "cache_write_5m"),
        ("cache_write_1h", "cache_write_1h"),
        ("Audio input", "input_audio"),
    ],
)
def test_submeter_headings_map_to_their_meters(heading, meter):
    assert read(f"{HEAD},{heading}\n{PER_MILLION},1")[1] == EXPECTED | {meter: 1_000_000_000}


@pytest.mark.parametrize(
    ("text", "seller_unit", "currency"),
    [
        (f"Preise in EUR\n{HEAD}\n{PER_MILLION}", "USD", "EUR"),
        (f"Prices (euros)\n{HEAD}\n{PER_MILLION}", "USD", "EUR"),
        ("model;input;output\nm;3,00 €;15,00 €", "USD", "EUR"),
        (f"{HEAD},currency\n{PER_MILLION},gbp", "USD", "GBP"),
        (f"单位:元/千tokens\n模型,输入,输出\n{PER_THOUSAND}", "USD", "CNY"),
        ("模型,输入,输出\nm,¥3,¥15", "USD", "CNY"),
        (f"{HEAD}\nm,¥3,¥15", "JPY", "JPY"),
        (f"{HEAD}\nm,$3,$15", "EUR", "USD"),
        (f"Prices in CAD\n{HEAD}\nm,$3,$15", "USD", "CAD"),
        (f"model,input (CRD),output\n{PER_MILLION}", "USD", "CRD"),
        (f"{HEAD}\nm,3 GOLD,15", "USD", "GOLD"),
        (f"Prices in CRD\n{HEAD}\n{PER_MILLION}", "CRD", "CRD"),
    ],
)
def test_a_declared_currency_is_honoured(text, seller_unit, currency):
    assert read(text, seller_unit) == (currency, EXPECTED)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"per 1K tokens\nmodel,input/1M,output\n{PER_MILLION}", "line 2: .* but also per 1,000"),
        (f"1K tokens are 750 words\n{HEAD}\n{PER_MILLION}", f"line 1: {SETTLE}"),
        (f"Prices in thousands\n{HEAD}\n{PER_MILLION}", "line 1: .* fraction or multiple"),
        (f"Prices for 1000 users\n{HEAD}\n{PER_MILLION}", f"line 1: {SETTLE}"),
        (f"Prices for 100K tokens or fewer\n{HEAD}\n{PER_MILLION}", f"line 1: {SETTLE}"),
        (f"Tuning: $0.008 per 1K tokens\n{HEAD}\n{PER_MILLION}", f"line 1: {SETTLE}"),
        (f"{HEAD},notes\n{PER_THOUSAND},per 1K\nn,1,2,", "line 2: .*input of n has no scale"),
        (f"{HEAD},notes\n{PER_THOUSAND},old price per 1K", f"line 2: {SETTLE}"),
        (f"{HEAD}\nn,1,2\nPrices per 1K tokens\n{PER_THOUSAND}", "line 3: the row has no price"),
        (f"Per 1K characters\n{HEAD}\n{PER_MILLION}", "other than tokens"),
        (f"model,input per 500 tokens,output\n{PER_MILLION}", "per 500 tokens; convert"),
        (f"model,input per request,output\n{PER_MILLION}", "other than tokens"),
        (f"Prices in US cents\n{HEAD}\n{PER_MILLION}", "fraction or multiple"),
        (f"Prices in credits\n{HEAD}\n{PER_MILLION}", SETTLE),
        (f"Prices in EUR\n{HEAD}\nm,$3,$15", "is in USD, and others are in EUR"),
        (f"{HEAD},notes\n{PER_MILLION},billed in EUR", SETTLE),
        (f"{HEAD},notes\n{PER_MILLION},precios por mil tokens", f"line 2: {SETTLE}"),
        (f"Acme\nUSD per 1M tokens\n{HEAD}\n{PER_MILLION}", f"line 1: {SETTLE}"),
        (f"Acme\nmodel,input/1M,output/1M\n{PER_MILLION}", f"line 1: {SETTLE}"),
        (f"model,input (thousand USD),output\n{PER_MILLION}", "fraction or multiple"),
        (f"{STATED}\n{PER_MILLION}\nnew-model,,", "line 3: the row has no price"),
        (f"{STATED}\n{PER_MILLION}\nAcme Large,TBD,TBD", "line 3: input is not a valid price"),
        (f"{HEAD},unit\n{PER_MILLION},each half hour", "unknown unit"),
        (f"{HEAD},input >200K\n{PER_MILLION},6", "looks like a length band"),
        (f"{HEAD},batch input\n{PER_MILLION},6", "is unknown; name it"),
        (f"{HEAD},region\n{PER_MILLION},eu", "'region' is unknown"),
        (f"{HEAD}\nm,-,15", "no price for input"),
        (f"{HEAD}\nm,3,n/a", "output is not a valid price"),
        (f"{HEAD}\nm,3²,15", "input is not a valid price"),
        ("model,input per token\nm,0.0000000000000001", "input is not a valid price"),
        ("[m]\ninput = 0.003  # per 1K tokens", 'line 2: .*unit = "USD per 1M tokens"'),
        (f"{HEAD}\nm,#DIV/0!,15 USD", "input is not a valid price"),
        (f"{HEAD}\nm,3K,15", "input is not a valid price"),
        ('unit = ""\n[m]\ninput = 3', "unknown unit"),
        (f"Acme,1K-token prices\n{HEAD}\n{PER_MILLION}", f"line 1: {SETTLE}"),
        (f"Price list v2 EUR\n{HEAD}\n{PER_MILLION}", SETTLE),
        ("PK\x03\x04\x14\0", "CSV UTF-8"),
    ],
)
def test_ambiguous_lists_are_refused(text, message):
    with pytest.raises(BookUnreadable, match=message):
        read(text)


def test_a_dollar_sign_is_ambiguous_for_a_seller_in_other_dollars():
    with pytest.raises(BookUnreadable, match="write USD or CAD"):
        read(f"{HEAD}\nm,$3,$15", "CAD")
