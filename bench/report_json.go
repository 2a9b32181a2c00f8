package main

import "encoding/json"

// encodedSection is how a benchmark in another process returns its report.
type encodedSection struct {
	Tables []encodedTable
	Notes  []string
}

type encodedTable struct {
	Head   []string
	Rows   [][]string
	Labels int
}

func encodeSection(s *section) ([]byte, error) {
	e := encodedSection{Notes: s.notes}
	for _, t := range s.tables {
		e.Tables = append(e.Tables, encodedTable{t.head, t.rows, t.labels})
	}
	return json.Marshal(e)
}

func decodeSection(text []byte) (*section, error) {
	var e encodedSection
	if err := json.Unmarshal(text, &e); err != nil {
		return nil, err
	}
	s := &section{notes: e.Notes}
	for _, t := range e.Tables {
		s.tables = append(s.tables, table{head: t.Head, rows: t.Rows, labels: t.Labels})
	}
	return s, nil
}
