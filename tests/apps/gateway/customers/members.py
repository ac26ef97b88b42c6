"""Adds a member, and spends its budget."""

from tallystick_gateway.customers.rules import NewMember

ANN = "ann@example.com"


async def add(seller, team, identity=ANN, **budget) -> str:
    return (await seller.service.add(team, [NewMember(identity, budget)]))[0][1]


async def spend_all(seller, gateway, key: str):
    while (reply := await seller.chat(gateway, key)).status == 200:
        pass
    assert reply.error == (402, "limit_reached")
    return reply
