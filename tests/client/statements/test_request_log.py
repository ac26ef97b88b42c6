"""Request logs are read as people save them."""

import json
from contextlib import closing

import pytest

from tallystick.prices._server_usage import read_usage
from tallystick.prices.usage import Usage, parse_usage
from tallystick.statements.reconciliation.period_log import PeriodLog
from tallystick.statements.reconciliation.request_log import InvalidRequestLog, read_request_log

HOLD = "0123456789abcdef" * 2
PLAIN, CACHED = "input=100,output=10", "input=20,cache_read=80,output=10"


def read(tmp_path, text, encoding="utf-8"):
    path = tmp_path / "log"
    path.write_bytes(text.replace("HOLD", HOLD).encode(encoding))
    return [*read_request_log(path)]


@pytest.mark.parametrize(
    ("text", "usage"),
    [
        ('{"request_id": "HOLD", "prompt_tokens": 100, "completion_tokens": 10}', PLAIN),
        ('\n{"id": "cmpl-HOLD-0", "usage": {"input_tokens": 100, "output_tokens": 10}}\n\n', PLAIN),
        (
            (
                '{"id": "other", "X-Request-Id": "HOLD", "created": 1798740000, "usage": '
                '{"prompt_tokens": 100, "completion_tokens": 10, "prompt_tokens_details": null, '
                '"new_field": 3}}'
            ),
            PLAIN,
        ),
        (
            (
                '{"id": "HOLD", "usage": {"input_tokens": 20, "cache_read_input_tokens": 80, '
                '"output_tokens": 10}}'
            ),
            CACHED,
        ),
        ("id,input_tokens,cache_read_input_tokens,output_tokens\nHOLD,20,80,10", CACHED),
        (
            "Request ID;Prompt Tokens;Cached Tokens;Completion Tokens\r\nHOLD;100;80;10\r\n;;;",
            CACHED,
        ),
        ("id\tusage.prompt_tokens\tusage.completion_tokens\nHOLD\t100.0\t10.0", PLAIN),
        ('id, usage\nHOLD, "{""prompt_tokens"": 100, ""completion_tokens"": 10}"', PLAIN),
        ('[\n {"id": "HOLD", "usage": {"prompt_tokens": "100", "output_tokens": "10"}}\n]', PLAIN),
        ("sep=;\nCalls, December\n\nid;tokens_in;tokens_out\nHOLD;100;10\nTotal;100;10", PLAIN),
        ('id,input_tokens,output_tokens\nHOLD,"1,532",2 000', "input=1532,output=2000"),
        ("id;input_tokens\nid;input_tokens\nHOLD;1.234.000,00", "input=1234000"),
        ("id,status,prompt_tokens\nHOLD,200,7", "input=7"),
        ('{"http_x_request_id": "HOLD", "status": "200"}', "None"),
    ],
)
def test_supported_log_formats_are_parsed(tmp_path, text, usage):
    for encoding in ("utf-8-sig", "utf-16"):
        (request,) = read(tmp_path, text, encoding)
        assert (request.hold.hex(), str(request.usage), request.is_owed) == (HOLD, usage, True)
        assert bool(request.detailed) == (usage == CACHED)


@pytest.mark.parametrize(
    ("details", "prompt"),
    [
        ({"cached_tokens": 20, "image_tokens": 70}, "input=10,cache_read=20,input_image=70"),
        ({"multimodal_tokens": {"image": 70, "audio": 30}}, "input_image=70,input_audio=30"),
        ({"created_cache_tokens": 96, "input_tokens_per_turn": [100]}, "input=4,cache_write=96"),
    ],
)
def test_usage_of_vllm_and_sglang_is_read_as_the_gateway_reads_it(tmp_path, details, prompt):
    usage = {"prompt_tokens": 100, "completion_tokens": 10, "prompt_tokens_details": details}
    (request,) = read(tmp_path, json.dumps({"id": "HOLD", "usage": usage}))
    report = read_usage(usage)
    assert request.usage == Usage(report.prompt | report.output)
    assert (request.usage, report.unknown_fields) == (parse_usage(f"{prompt},output=10"), [])


@pytest.mark.parametrize(("searches", "unknown"), [(0, []), (2, ["server_tool_use"])])
def test_server_tools_are_reported_only_if_they_were_used(searches, unknown):
    usage = {"speed": "standard", "server_tool_use": {"web_search_requests": searches}}
    assert read_usage(usage).unknown_fields == unknown


@pytest.mark.parametrize(
    "rows", ["HOLD,5,\nTotal,9,", "Total,5,\nHOLD,5,", "HOLD,5,\nSum,5,20261201"]
)
def test_a_request_id_cannot_pass_for_a_total(tmp_path, rows):
    assert len(read(tmp_path, f"id,prompt_tokens,time\n{rows}")) == 2


def test_a_row_of_units_is_no_request(tmp_path):
    (request,) = read(tmp_path, "id,prompt_tokens,model\n,tokens,(name)\nHOLD,5,m")
    assert request.line == 3


@pytest.mark.parametrize(
    "time", ["01/Dec/2026:11:00:00 +0100", "2026/12/1 10:00", "1.12.2026 10:00:00"]
)
def test_times_of_nginx_and_spreadsheets_are_read(tmp_path, time):
    assert read(tmp_path, f"id,time\na,{time}")[0].time_ns == 1_796_119_200 * 10**9


def test_only_probes_and_failures_without_output_are_free(tmp_path):
    rows = ["HOLD-probe,200,1", "HOLD,429,0", "HOLD,error,0", "HOLD-probe,200,2", "HOLD,499,3"]
    text = "id,status,output_tokens,input_tokens\n" + "".join(f"{row},5\n" for row in rows)
    assert [each.is_owed for each in read(tmp_path, text)] == [False, False, False, True, True]


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        ('{"id": "a"}\n\n{"id": ', 3, "invalid JSON"),
        ('{"id": "a"}\n[]', 2, "one JSON object per line"),
        ('[{"id": "a"},\n 5]', 2, "array of JSON objects"),
        ('[{"id": "a"},\n\n {"id": ]', 3, "invalid JSON"),
        ("Requests\n\nid;prompt_tokens\na;12.000", 4, "whole number"),
        ("id;prompt_tokens\na;1,5", 2, "whole number"),
        ('{"prompt_tokens": 1}', 1, "request_id is missing"),
        ('{"id": "a", "prompt_tokens": -1}', 1, "prompt_tokens is '-1'"),
        ('{"id": "a", "prompt_tokens": true}', 1, "prompt_tokens is 'True'"),
        ('{"id": "a", "completion_tokens": 1}', 1, "prompt_tokens"),
        ('{"id": "a", "usage": 5}', 1, "usage"),
        ('{"id": "a", "usage": "{"}', 1, "invalid usage"),
        ('{"id": "a", "time": "yesterday"}', 1, "Invalid date"),
        ("INFO server started", 1, "no request_id column"),
        ("id,prompt_tokens\na,1\nb,1,200", 3, "expected 2 columns"),
        ('id,prompt_tokens\n"a,1', 2, "invalid CSV"),
        ("id,prompt_tokens,cached_tokens\na,1,2", 2, "cached"),
    ],
)
def test_errors_name_the_line(tmp_path, text, line, reason):
    with pytest.raises(InvalidRequestLog, match=f"line {line}: .*{reason}"):
        read(tmp_path, text)


def test_a_line_of_another_period_is_set_aside_unchanged(tmp_path):
    lines = [
        {"id": "HOLD", "time": 1798740000, "prompt_tokens": 9, "cached_tokens": 4, "model": "元"},
        {"id": "HOLD-probe", "status": 499, "events": 3, "min_output_tokens": 2},
    ]
    requests = read(tmp_path, "\n".join(map(json.dumps, lines)))
    with closing(PeriodLog(range(1))) as log:
        log.add(requests)
        assert [*log.lines({bytes.fromhex(HOLD)})] == requests
