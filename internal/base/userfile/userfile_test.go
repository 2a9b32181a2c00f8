package userfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func utf16(order unicode.Endianness, bom unicode.BOMPolicy, text string) string {
	encoded, _ := unicode.UTF16(order, bom).NewEncoder().String(text)
	return encoded
}

func TestText_IsTheSameHoweverItWasSaved(t *testing.T) {
	const clean = "a: café\nb: 👩\n"
	windows := strings.ReplaceAll(clean, "\n", "\r\n")
	for _, saved := range []string{
		clean, windows, "\ufeff" + windows, strings.ReplaceAll(clean, "\n", "\r"),
		utf16(unicode.LittleEndian, unicode.UseBOM, windows), utf16(unicode.BigEndian, unicode.UseBOM, clean),
	} {
		if got, err := Text("f", []byte(saved)); got != clean || err != nil {
			t.Errorf("%q gives %q, %v", saved, got, err)
		}
	}
}

func checkError(t *testing.T, err error, line int, cause string) {
	t.Helper()
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Line != line || !strings.Contains(e.Message, cause) || !strings.Contains(e.Message, "; ") || errcode.CodeOf(err) != errcode.Invalid {
		t.Errorf("error = %v, want line %d, %q and a fix", err, line, cause)
	}
}

func TestYAML_NamesTheLineAndTheCause(t *testing.T) {
	for _, c := range []struct {
		text  string
		line  int
		cause string
	}{
		{"a: b\nc: caf\xe9\n", 2, "UTF-8"},
		{"\ufeffa: b\nc: caf\xe9\n", 2, "UTF-8"},
		{utf16(unicode.LittleEndian, unicode.IgnoreBOM, "a: b\n"), 1, "UTF-8"},
		{"a:\n  b: 1\n\tc: 2\n", 3, "tab"},
		{"a:\n\tb: 1\n", 2, "tab"},
		{"\ta: 1\n", 1, "tab"},
		{"```yaml\na: 1\n```\n", 1, "fence"},
		{"// about\n{\"a\": 1}\n", 1, "comment"},
		{"a: 1\nb:\u00a02\nc: 3\n", 2, "no-break"},
		{"a:\n  b:\u00a02\n", 2, "no-break"},
		{"a:\n\u00a0\u00a0b: 2\n", 2, "no-break"},
		{"a: 1\nb: 2\na: 3\n", 3, "line 1"},
		{"a: 1\nb: *.example.com\n", 2, "invalid YAML"},
		{"a: 1\nb: *c\n", 2, "no earlier anchor"},
		{"a: 1\nb: \x1b[0m\n", 2, "control character"},
		{"a: 1\nb: {{ .Values.b }}\n", 2, "template"},
		{"a: 1\nb: c: d\n", 2, "colon"},
		{"a: &a\n  - *a\n", 2, "own anchor"},
		{"a:\n  <<: [1]\n", 2, "only mappings"},
	} {
		t.Run(c.cause, func(t *testing.T) {
			_, err := YAML("f", []byte(c.text))
			checkError(t, err, c.line, c.cause)
		})
	}
}

func TestYAML_ReadsWhatJSONEncodersWrite(t *testing.T) {
	const text = "{\n\t\"a\": \"\\ud83d\\ude00 \\\\ud83d\\\\ude00 \\u00e9\\/ \u0085 \u009b\",\n\t\"b\": [1]\n}"
	root, err := Mapping("f", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	var want struct{ A string }
	if err := json.Unmarshal([]byte(text), &want); err != nil || root.Content[1].Value != want.A {
		t.Errorf("got %q, want %q; %v", root.Content[1].Value, want.A, err)
	}
}

func TestEntries_MergesAsTheYAMLPackageDoes(t *testing.T) {
	root, err := Mapping("f", []byte("x: &x {a: x, b: x, <<: {c: inner, e: inner}}\ny: &y {b: y, c: y, d: &v y}\nz: {<<: [*x, *y], a: z, f: *v}"))
	if err != nil {
		t.Fatal(err)
	}
	got, want := map[string]string{}, map[string]string{}
	for key, value := range Entries(root.Content[5]) {
		got[key.Value] = value.Value
	}
	if err := root.Content[5].Decode(&want); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v; %v", got, want, err)
	}
}

// allocated returns the bytes that f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestYAML_RefusesWhatExceedsALimitInLittleMemory(t *testing.T) {
	doubling, deepening := "a0: &a0 [x]\n", "a0: &a0 [x]\n"
	for i := range 2 * MaxDepth {
		doubling += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
		deepening += fmt.Sprintf("a%d: &a%[1]d [*a%d]\n", i+1, i)
	}
	var keys strings.Builder
	for i := range MaxKeys + 1 {
		fmt.Fprintf(&keys, "k%d: v\n", i)
	}
	for text, cause := range map[string]string{
		doubling:      "values",
		deepening:     "nested",
		keys.String(): "keys",
		strings.Repeat("[", MaxDepth+1) + strings.Repeat("]", MaxDepth+1):                  "nested",
		strings.Repeat("[", 100_000):                                                       "nested",
		"[" + strings.Repeat("a,", MaxManifestBytes/2-1) + "]":                             "values",
		strings.Repeat("---\n", MaxManifestBytes/4):                                        "values",
		"a: &a " + strings.Repeat("x", 1<<20) + "\nb: [" + strings.Repeat("*a,", 99) + "]": "MiB",
	} {
		var err error
		content := []byte(text)
		if bytes := allocated(func() { _, err = YAML("f", content) }); bytes > 64<<20 {
			t.Errorf("%.20q: allocated %d MiB", text, bytes>>20)
		}
		if !errors.Is(err, errcode.Invalid) || !strings.Contains(err.Error(), cause) {
			t.Errorf("%.20q: error = %v, want %q", text, err, cause)
		}
	}
}

func TestRead_StopsAtTheLimit(t *testing.T) {
	_, err := ReadText("/dev/zero")
	checkError(t, err, 0, "1 MiB")
}

func TestJSONValues(t *testing.T) {
	var got []string
	collect := func(value []byte) error {
		got = append(got, string(value))
		return nil
	}
	err := JSONValues("f", []byte(utf16(unicode.LittleEndian, unicode.UseBOM, "{\"a\":\r\n1}\r\n  \r\n\"é\" 2")), collect)
	if want := []string{"{\"a\":\n1}", `"é"`, "2"}; err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	checkError(t, JSONValues("f", []byte("1\n\n{\"a\": 1,}\n2\n"), collect), 3, "invalid JSON")
	checkError(t, JSONValues("f", []byte("1\n```\n"), collect), 2, "fence")
	checkError(t, JSONValues("f", []byte("\n\n1"), func([]byte) error { return errors.New("odd; add one") }), 3, "odd")
}

func checkScalars[T comparable](t *testing.T, parse func(string) (T, error), valid map[string]T, invalid ...string) {
	t.Helper()
	for text, want := range valid {
		if got, err := parse(text); got != want || err != nil {
			t.Errorf("%q gives %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range invalid {
		if got, err := parse(text); err == nil {
			t.Errorf("%q gives %v, want an error", text, got)
		}
	}
}

func TestScalars(t *testing.T) {
	checkScalars(t, Duration, map[string]time.Duration{
		"0": 0, "3s": 3 * time.Second, "1h30m": 90 * time.Minute, "2 m 5 s": 125 * time.Second, "12 ms": 12 * time.Millisecond,
		"1.5d": 36 * time.Hour, "1d12h": 36 * time.Hour, "5y": 1827 * day, "-1s": -time.Second, "1.5µs": 1500,
	}, "", "30", "1 30s", "1,5s", "3S", "s", "1.5y", "256y", "255y255y", "999999d")
	checkScalars(t, Seconds, map[string]float64{"3": 3, "3s": 3, "0.02": 0.02, "20ms": 0.02, "2m": 120}, "", "-1", "-1s", "010", "1e10")
	checkScalars(t, Size, map[string]int64{
		"": 0, "512": 512, "512Mi": 512 << 20, "512 MiB": 512 << 20, "2G": 2e9, "1.5Gi": 3 << 29, "7B": 7, "1288490188800m": 1288490189,
	}, "512m", "512MB", "1,5Gi", "-1", "1e99", "Mi", "B")
	checkScalars(t, MilliCores, map[string]int64{"2": 2000, "0.5": 500, "500m": 500}, "0,5", "two")
	checkScalars(t, Count, map[string]int32{"0": 0, "8080": 8080, "1_000": 1000, "0x10": 16, "12.0": 12}, "", "010", "-1", "1.5", "1,000", "1.000", "2147483648")
	checkScalars(t, Number, map[string]float64{"0.5": 0.5, "1e3": 1000}, "0,5", "NaN", "Inf", "50%")
	checkScalars(t, Bool, map[string]bool{"true": true, "TRUE": true, "yes": true, "Off": false, "0": false}, "", "maybe")
	if !regexp.MustCompile(DurationPattern).MatchString((26*time.Hour + time.Microsecond).String()) {
		t.Error("the pattern refuses what Go prints")
	}
}

func TestJSONValues_NeedWhiteSpaceBetweenThem(t *testing.T) {
	for _, line := range []string{"2027-01-08", "007", "555-1234", "truefalse", `"a""b"`, "{}{}", "[1]2"} {
		checkError(t, JSONValues("f", []byte("1 2\n"+line+"\n"), func([]byte) error { return nil }), 2, "double quotes")
	}
}

func TestDocuments_RefusesTextThatWouldBeLeftOut(t *testing.T) {
	for _, value := range []string{
		"!Secret", "!Secret word", "!!Secret", "!Secret!x", "!Secret#1", "!Secret%zz", "!Secret%ff", "!<Secret", "!!", "!", "! Secret",
		"[!Secret, b]", "{é: !Secret}", "{é: ! Secret}", "!Secret {a: b}", "!reset", "!override", "&Secret",
	} {
		t.Run(value, func(t *testing.T) {
			_, err := Documents("f", []byte("a: é!\n---\nb:\n  c: "+value+"\nd: e\n"))
			checkError(t, err, 4, "quote a value that begins with "+string(value[strings.IndexAny(value, "!&")]))
			if strings.Contains(fmt.Sprint(err), "Secret") {
				t.Errorf("the error has the value: %v", err)
			}
		})
	}
}

func TestDocuments_AcceptsStandardTagsAndQuotedText(t *testing.T) {
	const text = "a: !!str 1\nb: !!binary aGk=\nc: '!x'\nd: x !y # !z\ne: |\n  !x\nf:\n!!str g: !!map {}\nh: !<tag:yaml.org,2002:int> 1\ni: &i null\n"
	if _, err := Documents("f", []byte(text)); err != nil {
		t.Error(err)
	}
}

func TestYAML_AcceptsComposeTags(t *testing.T) {
	const text = "x-none: &none\na: !reset\nb: !reset null\nc: !override [1]\n"
	if _, err := YAML("f", []byte(text)); err != nil {
		t.Error(err)
	}
	// A Compose file that cannot be read is taken for a manifest. The error must still be about its fault.
	for _, read := range []func(string, []byte) ([]*yaml.Node, error){YAML, Documents} {
		_, err := read("f", []byte(text+"d: !pw\n"))
		checkError(t, err, 5, "begins with !")
	}
}
