"""The data set's usage bodies and their expected prices."""

# The count of each outcome. The comments give the reason for each rejection.
EXPECTED = {
    "exact": 1280,
    "exact, with the compaction": 4,
    "read by another API's reader": 230,  # detect() tells Anthropic's and OpenAI's bodies apart
    "FOREIGN_COUNTS": 196,  # a chat completion read as an embedding: its output would be lost
    "OTHER_MODEL": 4,  # tokens of an advisor, which is another model
    "NULL_DETAILS": 4,  # a null details object: the token split is unknown
    "NO_LINE": 2,  # ten web searches, for which that provider's price is missing
    "UNKNOWN_MODEL": 1,  # empty price object: could be free or unknown
}
# All bodies, priced or not, by API or by the reason that they cannot be parsed.
READ = {
    "gemini": 232,
    "openai-chat": 207,
    "openai-responses": 128,
    "bedrock": 113,
    "anthropic": 108,
    "cohere": 8,
    "NULL_DETAILS": 1,
    "OTHER_MODEL": 1,
}
