"""Rules that apply only until an upgrade of Ostraka has ended.

Before command version 15, a call is refused while a member lacks its method, so a member that is down delays new
methods. With PBFT, a faulty member can delay a new method, but can't withdraw one that all members have agreed on. A
member replays the journal even after a clean stop, since restoring the objects would change the order of sets on that
member alone. It stops at a call that it can't decode, since skipping the call would make its state wrong. Members
report a difference of their objects, but don't repair it, since both sides have answered calls.
"""
