package redact

import "testing"

func TestRedactor(t *testing.T) {
	t.Parallel()
	var r Redactor
	for _, value := range []string{
		"postgres://app:hunter2@db/shop\n", "first line\r\nsecond line\r\n", "on", "abcdef", "defghi",
	} {
		r.Add(value)
	}
	for text, want := range map[string]string{
		"url=postgres://app:hunter2@db/shop.": "url=[redacted].",
		`password "hunter2" refused`:          `password "[redacted]" refused`,
		"key: second line!":                   "key: [redacted]!",
		"truncated: hunte":                    "truncated: [redacted]",
		"postgres://app:hunt...":              "[redacted]...",
		"<abcdefghi>":                         "<[redacted]>",
		"postgres is on port 5432":            "postgres is on port 5432",
	} {
		if got := r.Redact(text); got != want {
			t.Errorf("Redact(%q) = %q, want %q", text, got, want)
		}
	}
}
