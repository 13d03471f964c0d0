"""Each rule accepts a right outcome and rejects a wrong one. Where the script has a race, both results pass."""

from unittest import TestCase

from ..model import Model
from ..outcome import Finding
from ..rules import violations
from ..steps import Connect, Disconnect, Drop, Message, Receive, Start, Step, Subscribe, Unsubscribe, Wait
from .made_up import outcome, pub, watched

WILL = Message("t/a", "will", 1)
PERSISTENT = Connect("S", start=Start.RESUME)


def stored(*steps: Step) -> Model:
    """m1 is retained and S is connected, before these steps."""
    return Model((Connect("P"), pub("P", "m1", retain=True), Wait("P"), PERSISTENT, *steps))


class Rules(TestCase):
    def assert_rules(self, model: Model, cases: dict[str, str]) -> None:
        """`cases` maps what S receives to the rules that this breaks."""
        for received, rules in cases.items():
            with self.subTest(received):
                found = violations(model, outcome(model, S=received))
                self.assertEqual(sorted({finding.rule for finding in found}), rules.split())

    def test_messages_keep_their_order_across_topics(self) -> None:
        model = watched(pub("P", "m1"), pub("P", "m2", topic="t/b"))
        self.assert_rules(model, {"m1 m2": "", "m2 m1": "order", "m2": "missing", "m1 m2 m1": "duplicate"})

    def test_order_across_qos_is_a_rule_of_its_own(self) -> None:
        self.assert_rules(watched(pub("P", "m1", 1), pub("P", "m2", 0)), {"m1 m2": "", "m2 m1": "order-across-qos"})

    def test_qos_2_may_wait_for_its_release(self) -> None:
        self.assert_rules(watched(pub("P", "m1", 2), pub("P", "m2", 1)), {"m1 m2": "", "m2 m1": ""})
        self.assert_rules(watched(pub("P", "m1", 2), pub("P", "m2", 2)), {"m2 m1": "order"})
        self.assert_rules(watched(pub("P", "m1", 2), Disconnect("P")), {"m1": "", "": ""})

    def test_two_publishers_are_ordered_only_by_an_acknowledgement(self) -> None:
        self.assert_rules(watched(Connect("Q"), pub("P", "m1"), pub("Q", "m2")), {"m1 m2": "", "m2 m1": ""})
        model = watched(Connect("Q"), pub("P", "m1"), Wait("P"), pub("Q", "m2"))
        self.assert_rules(model, {"m1 m2": "", "m2 m1": "order-across-connections"})

    def test_a_publish_sees_the_changes_before_it_and_no_later_ones(self) -> None:
        changes = (Subscribe("S", "t/a", 1), pub("S", "m2"), Unsubscribe("S", "t/a"))
        model = Model((Connect("S"), pub("S", "m1"), *changes, pub("S", "m3")))
        cases = {"m2": "", "": "missing-before-unsubscribe", "m1 m2": "before-subscribe", "m2 m3": "not-subscribed"}
        self.assert_rules(model, cases)

    def test_an_answer_finds_the_subscription_before_the_question(self) -> None:
        ready = (Connect("P"), Subscribe("P", "t/q"), Wait("P"), PERSISTENT)
        asking = (*ready, Subscribe("S", "t/a", 1), pub("S", "question", topic="t/q"))
        for steps, rules in (((Receive("P", "question"),), ["missing"]), ((), [])):
            model = Model((*asking, *steps, pub("P", "answer")))
            self.assertEqual([found.rule for found in violations(model, outcome(model, P="question"))], rules)

    def test_all_before_disconnect_is_handled_and_there_is_no_will(self) -> None:
        model = watched(Connect("P", will=WILL), pub("P", "m1"), Disconnect("P", True), Connect("P"), pub("P", "m2"))
        cases = {"m1 m2": "", "m2": "missing-before-disconnect", "m2 m1": "order-across-connections"}
        self.assert_rules(model, cases | {"m1 will m2": "will-not-due", "m1 m2 m9": "unknown-message"})

    def test_a_will_comes_before_the_next_connection(self) -> None:
        for ending in ((Drop("P"),), ()):
            model = watched(Connect("P", will=WILL), pub("P", "m1"), *ending, Connect("P"), pub("P", "m2"))
            self.assert_rules(
                model, {"m1 will m2": "", "will m2": "", "m2": "missing-will", "m2 will": "order-of-will"}
            )

    def test_a_reconnect_may_repeat_qos_1_and_lose_qos_0(self) -> None:
        for qos, cases in enumerate(
            ({"": "", "m1|m1": "duplicate"}, {"": "missing", "m1|m1": ""}, {"m1|m1": "duplicate"})
        ):
            steps = (PERSISTENT, Subscribe("S", "t/a", 2), Wait("S"), Connect("P"), pub("P", "m1", qos), Drop("S"))
            self.assert_rules(Model(steps), cases)

    def test_a_subscriber_gets_the_current_retained_message(self) -> None:
        model = stored(Connect("Q"), pub("Q", "m2", retain=True), Wait("Q"), Subscribe("S", "t/a", 1))
        self.assert_rules(model, {"m2*": "", "": "retained-missing", "m1* m2*": "retained-wrong"})

    def test_only_another_connection_can_replace_a_value_before_its_first_page_is_read(self) -> None:
        for client, rules in (("P", "retained-newer"), ("S", "retained-missing retained-wrong")):
            model = stored(Subscribe("S", "t/a", 1), Wait("S"), pub(client, "m2", retain=True))
            self.assert_rules(model, {"m1* m2": "", "m2* m2": rules})

    def test_a_cleared_topic_has_no_retained_message(self) -> None:
        model = stored(pub("P", "", retain=True), Wait("P"), Subscribe("S", "t/a", 1))
        self.assert_rules(model, {"": "", "m1*": "retained-wrong"})

    def test_a_subscriber_ends_with_the_newest_value(self) -> None:
        model = stored(Subscribe("S", "t/a", 1), pub("P", "m2", retain=True))
        self.assert_rules(model, {"m1* m2": "", "m2*": "", "m2* m2": "", "m2 m1*": "stale", "m1*": "stale"})
        model = stored(Subscribe("S", "t/a", 1), pub("P", "m2", 0, retain=True))
        self.assert_rules(model, {"m1* m2": "", "m2 m1*": "stale-across-qos"})

    def test_a_subscriber_does_not_learn_what_was_cleared_in_its_absence(self) -> None:
        away = (Subscribe("S", "t/a", 1), Unsubscribe("S", "t/a"), Wait("S"))
        replaced = (pub("P", "m2", retain=True), pub("P", "", retain=True), Wait("P"))
        self.assert_rules(stored(*away, *replaced, Subscribe("S", "t/a", 1)), {"m1*": ""})

    def test_another_publisher_makes_no_value_stale(self) -> None:
        model = stored(Connect("Q"), Subscribe("S", "t/a", 1), pub("Q", "m2", retain=True))
        self.assert_rules(model, {"m2 m1*": ""})

    def test_retained_messages_come_before_a_marker(self) -> None:
        model = stored(Subscribe("S", "t/#", 1), Wait("S"), pub("S", "marker", topic="t/b"))
        self.assert_rules(model, {"m1* marker": "", "marker m1*": "retained-late"})

    def test_retained_messages_may_follow_a_marker_that_an_earlier_connection_has_left_in_the_queue(self) -> None:
        subscribed, marker = (Subscribe("S", "t/#", 1), Wait("S")), pub("S", "marker", topic="t/b")
        model = stored(*subscribed, marker, Wait("S"), PERSISTENT)
        self.assert_rules(model, {"|marker m1*": "", "marker|m1*": "retained-late"})
        self.assert_rules(stored(*subscribed, PERSISTENT, marker), {"|m1* marker": "", "|marker m1*": "retained-late"})

    def test_the_retained_copy_of_a_marker_is_no_marker(self) -> None:
        model = stored(Subscribe("S", "t/#", 1), Wait("S"), pub("S", "marker", topic="t/b", retain=True))
        self.assert_rules(model, {"marker* m1* marker": "retained-wrong"})  # too few topics for pages

    def test_a_resumed_session_gets_its_retained_messages(self) -> None:
        model = stored(Subscribe("S", "t/#", 1), Wait("S"), Drop("S"))
        self.assert_rules(model, {"m1*|": "", "m1*": "", "": "retained-missing-after-resume"})
        self.assert_rules(stored(Subscribe("S", "t/#", 1), Drop("S")), {"m1*": "", "": ""})

    def test_after_unsubscribe_only_the_same_connection_gets_the_retained_messages(self) -> None:
        steps = (Subscribe("S", "t/#", 1), Unsubscribe("S", "t/#"), Wait("S"))
        self.assert_rules(stored(*steps), {"": "retained-missing"})
        self.assert_rules(stored(*steps, Drop("S")), {"m1*": "", "": ""})

    def test_a_takeover_closes_the_connection_and_keeps_the_session(self) -> None:
        model = Model((PERSISTENT, PERSISTENT))
        made = outcome(model)
        self.assertEqual(violations(model, made), [])
        made.seen[0].is_closed = made.seen[1].is_session_present = False
        self.assertEqual([found.rule for found in violations(model, made)], ["not-taken-over", "session-present"])

    def test_a_script_that_is_stuck_has_only_that_finding(self) -> None:
        model = watched(pub("P", "m1"))
        made = outcome(model)
        made.failure = Finding("unanswered", "P got no answer")
        self.assertEqual(violations(model, made), [made.failure])
