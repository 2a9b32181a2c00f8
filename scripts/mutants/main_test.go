package main

import "testing"

func TestMutants_MatchOnceAndNameExistingTests(t *testing.T) {
	t.Chdir("../..")
	mutants, err := parse(mutantsText)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		if _, err := m.apply(); err != nil {
			t.Errorf("rule %q: %v", m.rule, err)
		}
		if _, err := m.testSource(); err != nil {
			t.Errorf("rule %q: %v", m.rule, err)
		}
	}
}

func TestClassify(t *testing.T) {
	const started = "=== RUN   TestA\n=== RUN   TestA/b\n"
	for _, tc := range []struct {
		name, output string
		want         mutantOutcome
	}{
		{"failure", started + "--- FAIL: TestA (0s)\n    --- FAIL: TestA/b (0s)\n", killed},
		{"panic", started + "panic: deadlock\n", killed},
		{"pass", started + "--- PASS: TestA (0s)\n    --- PASS: TestA/b (0s)\n", survived},
		{"skip", started + "--- PASS: TestA (0s)\n    --- SKIP: TestA/b (0s)\n", inconclusive},
		{"timeout", started + "panic: test timed out after 3m0s\n", inconclusive},
		{"signal", started + "signal: killed\nFAIL\n", inconclusive},
		{"build failure", "FAIL\tp [build failed]\n", inconclusive},
		{"panic during init", "\npanic: nil map\n", inconclusive},
		{"missing subtest", "=== RUN   TestA\n--- PASS: TestA (0s)\nok p [no tests to run]\n", inconclusive},
	} {
		if got := classify("TestA/b", tc.output); got != tc.want {
			t.Errorf("%s: got %s, want %s", tc.name, got, tc.want)
		}
	}
}
