package main

import (
	"slices"
	"testing"
)

func TestATestIsLostIfItFailsHangsOrIsSkippedOnlyOnOurSide(t *testing.T) {
	ours, _, err := parse([]byte(`
		{"Action":"run","Package":"a/p","Test":"Good"} {"Action":"pass","Package":"a/p","Test":"Good"}
		{"Action":"run","Package":"a/p","Test":"Fails"} {"Action":"fail","Package":"a/p","Test":"Fails"}
		{"Action":"run","Package":"a/p","Test":"Skips"} {"Action":"skip","Package":"a/p","Test":"Skips"}
		{"Action":"run","Package":"a/p","Test":"Hangs"} {"Action":"run","Package":"a/p","Test":"Broken"}`))
	if err != nil {
		t.Fatal(err)
	}
	theirs := Results{"p.Good": true, "p.Fails": true, "p.Skips": true, "p.Hangs": true, "p.Broken": false}
	if found := lost(theirs, ours); !slices.Equal(found, []string{"p.Fails", "p.Hangs", "p.Skips"}) {
		t.Fatal(found)
	}
}
