"""Legacy aliases for client methods that moved to method groups such as `client.payments`.

For example, `client.transfer(…)` calls `client.payments.transfer(…)`. The aliases remain supported,
but no new ones are added, and the docs and the CLI do not use them.
"""

from tallystick.base.client_base import ClientCore
from tallystick.base.method_groups import grouped
from tallystick.resources.accounts import Accounts
from tallystick.resources.cards import Cards
from tallystick.resources.channels import Channels
from tallystick.resources.claims import Claims
from tallystick.resources.disputes import Disputes
from tallystick.resources.grants import Grants
from tallystick.resources.history import History
from tallystick.resources.holds import Holds
from tallystick.resources.keys import Keys
from tallystick.resources.limits import Limits
from tallystick.resources.mandates import Mandates
from tallystick.resources.names import Names
from tallystick.resources.netting import Netting
from tallystick.resources.payments import Payments
from tallystick.resources.principals import Principals
from tallystick.resources.proofs import Proofs
from tallystick.resources.units import Units
from tallystick.resources.zones import Zones


class AsyncOldNames(ClientCore):
    """Legacy method aliases, such as `transfer` for `payments.transfer`."""

    open_account = grouped(Accounts.open)
    open_accounts = grouped(Accounts.open_many)
    freeze_account = grouped(Accounts.freeze)
    unfreeze_account = grouped(Accounts.unfreeze)
    close_account = grouped(Accounts.close)
    get_account = grouped(Accounts.get)
    get_accounts = grouped(Accounts.get_many)
    balance = grouped(Accounts.balance)

    register_principal = grouped(Principals.register)
    onboard = grouped(Principals.onboard)

    add_key = grouped(Keys.add)
    rotate_key = grouped(Keys.rotate)
    revoke_key = grouped(Keys.revoke)
    delegate = grouped(Keys.delegate)
    kill = grouped(Keys.kill)
    recover = grouped(Keys.recover)
    veto = grouped(Keys.veto)
    pending_recovery = grouped(Keys.pending_recovery)

    get_names = grouped(Names.get)
    register_name = grouped(Names.register)
    ensure_names = grouped(Names.ensure)

    create_unit = grouped(Units.create)
    issue = grouped(Units.issue)
    burn = grouped(Units.burn)
    set_credit_limit = grouped(Units.set_credit_limit)

    transfer = grouped(Payments.transfer)
    transfers = grouped(Payments.transfer_many)
    exchange = grouped(Payments.exchange)
    meter = grouped(Payments.meter)
    refund = grouped(Payments.refund)
    reprice = grouped(Payments.reprice)

    give_mandate = grouped(Mandates.give)
    end_mandate = grouped(Mandates.end)

    reserve = grouped(Holds.reserve)
    serve = grouped(Holds.serve)
    extend = grouped(Holds.extend)
    capture = grouped(Holds.capture)
    capture_usage = grouped(Holds.capture_usage)
    release = grouped(Holds.release)
    get_holds = grouped(Holds.get)
    open_holds = grouped(Holds.list_open)
    get_terms = grouped(Holds.get_terms)

    get_cards = grouped(Cards.get)
    card = grouped(Cards.read)
    market = grouped(Cards.compare)
    publish_card = grouped(Cards.publish)
    end_card = grouped(Cards.end)
    find_card = grouped(Cards.find)

    open_channel = grouped(Channels.open)
    top_up = grouped(Channels.top_up)
    redeem = grouped(Channels.redeem)
    redeem_many = grouped(Channels.redeem_many)
    close_channel = grouped(Channels.close)
    get_channels = grouped(Channels.get)

    pay_claim = grouped(Claims.pay)
    waive_claim = grouped(Claims.waive)

    dispute = grouped(Disputes.open)
    answer_dispute = grouped(Disputes.answer)

    join_netting = grouped(Netting.join)
    close_window = grouped(Netting.close_window)
    settle_window = grouped(Netting.settle_window)
    fail_member = grouped(Netting.fail_member)
    get_netting = grouped(Netting.get)

    grant = grouped(Grants.make)
    claw_back = grouped(Grants.claw_back)
    make_list = grouped(Grants.make_list)
    relate = grouped(Grants.relate)

    set_limit = grouped(Limits.set)
    end_limit = grouped(Limits.end)

    publish_zone = grouped(Zones.publish)

    list_records = grouped(History.page)
    watch = grouped(History.watch)

    signed_receipt = grouped(Proofs.receipt)
    signed_checkpoint = grouped(Proofs.checkpoint)
