"""Admission control and load shedding: while a node lacks a resource, calls wait before they begin, or are refused."""
