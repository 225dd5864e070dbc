"""The rows of test_operator_mistakes.py about setting hosts up."""

from .operators import init, mistake


@mistake
def init_is_repeated(site):
    site.set_up()
    site.do(site.hosts[0], init())
