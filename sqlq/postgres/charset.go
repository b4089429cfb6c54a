package postgres

import (
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// sqlASCII is the encoding of a database that stores bytes without interpreting them.
const sqlASCII = "SQL_ASCII"

// charsets maps the single-byte server encodings to their characters. The East Asian encodings also
// lack characters, but are not checked.
var charsets = map[string]*charmap.Charmap{
	"LATIN1": charmap.ISO8859_1, "LATIN2": charmap.ISO8859_2, "LATIN3": charmap.ISO8859_3, "LATIN4": charmap.ISO8859_4, "LATIN5": charmap.ISO8859_9,
	"LATIN6": charmap.ISO8859_10, "LATIN7": charmap.ISO8859_13, "LATIN8": charmap.ISO8859_14, "LATIN9": charmap.ISO8859_15, "LATIN10": charmap.ISO8859_16,
	"ISO_8859_5": charmap.ISO8859_5, "ISO_8859_6": charmap.ISO8859_6, "ISO_8859_7": charmap.ISO8859_7, "ISO_8859_8": charmap.ISO8859_8,
	"WIN866": charmap.CodePage866, "WIN874": charmap.Windows874, "WIN1250": charmap.Windows1250, "WIN1251": charmap.Windows1251, "WIN1252": charmap.Windows1252,
	"WIN1253": charmap.Windows1253, "WIN1254": charmap.Windows1254, "WIN1255": charmap.Windows1255, "WIN1256": charmap.Windows1256, "WIN1257": charmap.Windows1257,
	"WIN1258": charmap.Windows1258, "KOI8R": charmap.KOI8R, "KOI8U": charmap.KOI8U,
}

// Width implements schema.Dialect.
func (dialect) Width(c schema.Column, r rune) int {
	if set := charsets[c.Charset]; set != nil {
		if _, ok := set.EncodeRune(r); !ok {
			return 0
		}
		return 1
	}
	return utf8.RuneLen(r)
}
