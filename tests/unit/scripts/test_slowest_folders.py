"""The report at the end of `.ci/run`."""

from scripts.slowest_folders import slowest


def test_the_ten_slowest_folders_are_summed_over_files_and_reports(tmp_path):
    reports = [tmp_path / "fast.xml", tmp_path / "real.xml"]
    files = "a", "b.TestClass"
    for report in reports:
        cases = (f'<testcase classname="tests.f{n}.test_{file}" time="{n}.25"/>' for n in range(12) for file in files)
        report.write_text(f"<testsuites><testsuite>{''.join(cases)}<testcase/></testsuite></testsuites>")
    assert slowest(reports) == [(f"tests/f{n}", 4 * n + 1) for n in range(11, 1, -1)]
