"""Shows that the history checker accepts a valid history and rejects invalid ones."""

import unittest

from history import Event, is_balanced, violations

VALID = """
a 1.0 start a.1
a 2.0 held lead 7 1.9
a 2.5 lead 7 1
a 3.0 held lead 7 2.9
b 3.5 read 2.4 0
b 4.0 held lead 9 3.9
b 4.5 lead 9 2
a 5.0 read 4.6 2
a 5.1 follow 2
a 5.2 start a.2
a 5.3 follow 1
a 6.0 append 5.9 x
b 7.0 append 6.9 y
b 7.1 refused r denied
b 7.2 unknown u timeout
b 7.3 unknown v timeout
a 7.4 held part0 20 7.3
b 7.4 held part1 20 7.3
a 7.5 part0 20 1
b 7.6 held part0 22 7.5
b 7.7 part0 22 2
- 8.0 final_read
b 8.1 append 8.0 z
a 8.2 values x y u
b 8.3 values x y u z
"""


def check(text):
    lines = (line.split(" ", 1) for line in text.splitlines() if line)
    return violations([Event.parse(machine, line, 0) for machine, line in lines])


class HistoryTest(unittest.TestCase):
    def assert_rejected(self, text, reason):
        messages = check(text)
        self.assertTrue(messages)
        for message in messages:
            self.assertIn(reason, message)

    def test_valid_history(self):
        self.assertEqual(check(VALID), [])

    def test_overlapping_holders(self):
        self.assert_rejected(VALID + "a 4.2 held lead 7 4.1", "still held the lock")

    def test_overlap_hidden_by_a_paused_holder(self):
        text = VALID + "c 4.3 held lead 8 3.0\na 4.2 held lead 7 4.1"
        self.assert_rejected(text, "still held the lock")

    def test_repeated_token(self):
        self.assert_rejected(VALID + "c 9.0 held lead 9 8.9", "both held token 9")

    def test_lost_increment(self):
        self.assert_rejected(VALID + "b 9.0 lead 9 2", "acknowledged twice")

    def test_write_with_an_old_token(self):
        self.assert_rejected(VALID + "a 9.0 lead 7 3", "token 7 wrote 3 after token 9")

    def test_two_owners_of_a_partition(self):
        self.assert_rejected(VALID + "a 7.9 held part0 20 7.8", "part0: (20, 'a') still held")

    def test_owner_with_an_older_token(self):
        text = VALID + "b 7.9 held part1 20 7.8\nc 9.0 held part1 19 8.9"
        self.assert_rejected(text, "part1: (19, 'c') still held")

    def test_lost_checkpoint(self):
        self.assert_rejected(VALID + "b 9.0 part0 22 1", "part0: the value 1")

    def test_balance(self):
        self.assertTrue(is_balanced(list("aaabbbcc"), "abc"))
        for owners in "aaaabbcc", "aaabbcc-", "aaabbccd", "aabbcc", "":
            self.assertFalse(is_balanced(list(owners), "abc"), owners)

    def test_stale_read(self):
        self.assert_rejected(VALID + "c 9.0 read 4.6 1", "stale read")

    def test_follower_goes_back(self):
        self.assert_rejected(VALID + "a 9.0 follow 0", "follower went from 1 to 0")

    def test_lost_append(self):
        self.assert_rejected(VALID + "c 9.0 values x", "acknowledged values are lost")

    def test_duplicate_append(self):
        self.assert_rejected(VALID + "c 9.0 values x y u z z", "appended twice")

    def test_refused_append_is_applied(self):
        self.assert_rejected(VALID + "c 9.0 values x y u z r", "refused values")

    def test_diverging_lists(self):
        self.assert_rejected(VALID + "c 9.0 values x y v", "differs")

    def test_appends_out_of_order(self):
        self.assert_rejected(VALID.replace("values x y", "values y x"), "after a later append")

    def test_panic(self):
        self.assert_rejected(VALID + "a thread 'main' panicked at src/lib.rs:1:1:", "panicked")


if __name__ == "__main__":
    unittest.main()
