package usertext

import "strings"

// This file finds the word that a user has meant.

// Suggest returns the entry of words that is most similar to word, for "did you
// mean" messages. It returns "" if none is similar. Upper and lower case are
// equal.
//
// Two words are similar if few edits turn one into the other. An edit inserts,
// deletes or replaces a letter, or swaps two neighbours. Suggest allows one
// edit for every three letters of word, and one edit for shorter words.
func Suggest(word string, words []string) string {
	best, least := "", max(1, len(word)/3)+1
	word = strings.ToLower(word)
	for _, w := range words {
		if max(len(w)-len(word), len(word)-len(w)) >= least {
			continue // the difference in length alone is too large
		}
		if d := editDistance(word, strings.ToLower(w)); d < least {
			best, least = w, d
		}
	}
	return best
}

// editDistance returns the smallest number of edits that turn a into b, as
// defined at Suggest. This is the Damerau-Levenshtein distance (optimal string
// alignment). The algorithm fills a table: column j of row i is the distance
// between a[:i] and b[:j].
func editDistance(a, b string) int {
	// Only three rows are necessary: i-2, i-1 and i.
	row2, row1, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row2, row1, row = row1, row, row2
		row[0] = i
		for j := 1; j <= len(b); j++ {
			replace := 1
			if a[i-1] == b[j-1] {
				replace = 0
			}
			row[j] = min(row1[j]+1, row[j-1]+1, row1[j-1]+replace)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], row2[j-2]+1)
			}
		}
	}
	return row[len(b)]
}
