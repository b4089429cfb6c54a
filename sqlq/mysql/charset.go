package mysql

import (
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// charsets maps the single-byte character sets to their encodings.
var charsets = map[string]*charmap.Charmap{
	"latin1": charmap.Windows1252, "latin2": charmap.ISO8859_2, "latin5": charmap.ISO8859_9, "latin7": charmap.ISO8859_13, "greek": charmap.ISO8859_7, "hebrew": charmap.ISO8859_8,
	"cp1250": charmap.Windows1250, "cp1251": charmap.Windows1251, "cp1256": charmap.Windows1256, "cp1257": charmap.Windows1257,
	"cp850": charmap.CodePage850, "cp852": charmap.CodePage852, "cp866": charmap.CodePage866, "koi8r": charmap.KOI8R, "koi8u": charmap.KOI8U, "macroman": charmap.Macintosh,
}

const maxBMP = 0xFFFF // the last character that takes two bytes in UTF-16

// Width implements schema.Dialect.
func (dialect) Width(c schema.Column, r rune) int {
	switch c.Charset {
	case "ascii":
		if r >= utf8.RuneSelf {
			return 0
		}
		return 1
	case "utf8", "utf8mb3":
		if r > maxBMP {
			return 0
		}
	case "ucs2":
		if r > maxBMP {
			return 0
		}
		return 2
	case "utf16", "utf16le":
		if r > maxBMP {
			return 4
		}
		return 2
	case "utf32":
		return 4
	}
	if set := charsets[c.Charset]; set != nil {
		if _, ok := set.EncodeRune(r); !ok {
			return 0
		}
		return 1
	}
	return utf8.RuneLen(r)
}
