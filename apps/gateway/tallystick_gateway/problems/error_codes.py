"""What each HTTP error of a gateway means, by its status and code.

docs/reference/errors.md is generated from these tables. A test compares them with the codes that
the gateway raises.
"""

from typing import Final

CALL_ERRORS: Final = {
    (400, "invalid_json"): "The body is not valid JSON.",
    (400, "invalid_value"): "A value is invalid. `param` names the field.",
    (400, "unsupported_parameter"): "The gateway cannot price or forward the field in `param`.",
    (400, "unsupported_content"): "The gateway cannot price the content in `param`.",
    (400, "unsupported_model"): "The model is of the wrong kind for this endpoint.",
    (400, "unsupported_endpoint"): "A LiteLLM proxy serves only chat completions.",
    (400, "context_length_exceeded"): (
        "The prompt is too long. The gateway uses this code however the model server words the "
        "error."
    ),
    (400, "invalid_encrypted_content"): (
        "The request has content that another account at the model's vendor has encrypted."
    ),
    (400, "refused_upstream"): (
        "The model server refused the request. The response has the server's own 4xx status and "
        "message, and the server's code if there is one."
    ),
    (400, "no_matching_provider"): "No provider has the requested name, region or price.",
    (400, "max_call_cost_exceeded"): "The call could cost more than the hub's `max_call_cost`.",
    (400, "invalid_payment"): "The x402 payment header is malformed.",
    (400, "member_required"): "A chat front end's call names no member.",
    (401, "invalid_api_key"): "The API key is unknown, revoked or expired.",
    (402, "insufficient_funds"): "The balance does not cover the call's maximum cost.",
    (402, "limit_reached"): "A budget or spending limit does not cover the call's maximum cost.",
    (402, "not_permitted"): (
        "The mandate or SPEND key that pays is used up, expired or revoked, an account is frozen "
        "or closed, or the customer has an open claim to pay."
    ),
    (402, "payment_required"): "An x402 agent has not paid yet.",
    (402, "payment_refused"): "An x402 payment does not match the gateway's offer.",
    (403, "not_permitted"): (
        "The balance or calls cannot be read, because the SPEND key was revoked."
    ),
    (403, "customer_paused"): "The seller has paused the customer.",
    (403, "unknown_member"): "A chat front end's call names somebody who is not a member.",
    (403, "member_expired"): "A chat front end's call names a member who has expired.",
    (403, "login_required"): "The member is paused until the next login with single sign-on.",
    (403, "model_not_allowed"): "The API key's restrictions exclude the model.",
    (403, "provider_not_allowed"): (
        "The API key's restrictions or mandates exclude every provider of the model."
    ),
    (403, "discount_not_applicable"): (
        "The API key has a discount, but the model is priced only by rate cards."
    ),
    (404, "model_not_found"): "The gateway does not sell the model.",
    (404, "unsupported_endpoint"): "The model's server lacks this API.",
    (404, "call_not_found"): "The API key has no call with this receipt.",
    (404, "payment_not_found"): "The customer has no top-up or debit with this receipt.",
    (404, "unknown_url"): "The path is unknown, or the admin API is off because it has no token.",
    (405, "method_not_allowed"): "The path does not accept this HTTP method.",
    (408, "request_timeout"): "The body took more than 60 s to arrive.",
    (413, "request_too_large"): "The body exceeds `max_body_bytes` or `max_x402_body_bytes`.",
    (415, "unsupported_encoding"): "The body is compressed.",
    (429, "rate_limit_exceeded"): (
        "There are too many concurrent calls, or calls per minute; the call waited 5 s for funds "
        "that the customer's other calls have on hold; or the customer exceeded its quota on the "
        "ledger."
    ),
    (429, "too_many_abandoned"): "The API key has exceeded `max_abandoned`.",
    (429, "too_many_bytes"): "The API key's running requests take too much memory.",
    (429, "ledger_cap_reached"): (
        "The customer has as many open holds or quotes as the ledger allows."
    ),
    (429, "provider_quota_reached"): (
        "The provider needs the rest of its quota on the ledger to charge its running calls."
    ),
    (429, "gateway_overloaded"): (
        "The gateway's event loop lags by more than a second, or a response does not fit into its "
        "memory."
    ),
    (429, "upstream_busy"): (
        "The model server is busy. The response has the server's `Retry-After` up to 59 s, its "
        "status, which may also be 503, and its code if there is one."
    ),
    (431, "headers_too_large"): "There are more than 128 headers, or they exceed 32 KiB.",
    (499, "client_disconnected"): (
        "The client left before the response, so nobody receives this error."
    ),
    (500, "internal_error"): "The gateway has a bug. Its log has the traceback.",
    (502, "upstream_unavailable"): (
        "The model server is down, failed, ended its response early, or rejected the provider's "
        "API key. The server's message is withheld, because it can quote the model's output."
    ),
    (502, "bad_upstream"): "The model server's response is malformed or compressed.",
    (503, "payments_unavailable"): (
        "The ledger is unreachable. Running streams continue, and are charged later."
    ),
    (503, "database_unavailable"): "The database is unreachable. Running streams continue.",
    (503, "archive_unavailable"): "Old calls cannot be read from the ledger's archive.",
    (503, "no_provider"): "All providers of the model have left the hub or are suspended.",
    (503, "no_price"): (
        "No rate card prices the model. With `Retry-After`, its first card with length bands is "
        "not yet in effect, and the prompt is long, or has images or files."
    ),
    (503, "journal_full"): "The journal's disk is full or failing.",
    (503, "hold_expired"): "A long call's hold could not be renewed.",
    (503, "shutting_down"): "The gateway is stopping. It refuses a new call without a charge, and "
    "cuts off a call that outlasts `stop_after_s`.",
    (503, "console_down"): (
        "The console's process does not respond. The gateway restarts it if it has died."
    ),
    (504, "upstream_timeout"): "The model server did not respond in time.",
}

ADMIN_ERRORS: Final = {
    (400, "refused_by_ledger"): "The ledger refused the change. The message gives the reason.",
    (400, "credit_failed"): (
        "The account does not exist, is closed or frozen, has another unit, or is not a netting "
        "member. Repeat the request with the right account."
    ),
    (401, "invalid_admin_token"): "The admin token is not valid.",
    (403, "insufficient_scope"): "The admin token lacks the scope that the message names.",
    (404, "not_found"): "Nothing has this name or id. Nothing was recorded.",
    (409, "name_taken"): "The name is already in use.",
    (409, "credit_conflict"): "The payment's id is recorded with another account or amount.",
    (409, "credit_cancelled"): "The seller has cancelled the payment with this id.",
    (409, "credit_held"): (
        "The account has a payment with this id and amount from another source. Review the payment."
    ),
    (503, "credit_pending"): (
        "The payment is recorded, but not yet credited. It is safe to repeat the request."
    ),
    (503, "debit_pending"): (
        "The debit is recorded, but not yet taken. It is safe to repeat the request."
    ),
    (503, "float_exhausted"): (
        "The payment is recorded, and waits because the float is empty or has reached its daily "
        "limit."
    ),
    (503, "no_float"): (
        "This replica has no float or no key yet. Nothing was recorded, so repeat the request "
        "later."
    ),
    (503, "top_ups_unavailable"): (
        "The gateway cannot process Stripe's event, which Stripe then sends again."
    ),
}
