"""Lists as people save them."""

import io
import zipfile

CSV = 'uri,caption,year\nété à Nice.mp4,"a dog, running",2024\nb.mp4,"two ""big"" waves",2025\n'


def workbook(*sheets: list[list[object]]) -> bytes:
    """What Excel and LibreOffice write, with no more than is needed."""
    office, package = "http://schemas.openxmlformats.org/", "package/2006/"
    main, relations = f"{office}spreadsheetml/2006/main", f"{office}officeDocument/2006/relationships"
    numbers = range(1, len(sheets) + 1)
    named = "".join(f'<sheet name="S{k}" sheetId="{k}" r:id="r{k}"/>' for k in numbers)
    linked = "".join(f'<Relationship Id="r{k}" Type="{relations}/worksheet" Target="s{k}.xml"/>' for k in numbers)
    parts = {
        "[Content_Types].xml": f'<Types xmlns="{office}{package}content-types"/>',
        "_rels/.rels": f'<Relationships xmlns="{office}{package}relationships">'
        f'<Relationship Id="r" Type="{relations}/officeDocument" Target="xl/workbook.xml"/></Relationships>',
        "xl/workbook.xml": f'<workbook xmlns="{main}" xmlns:r="{relations}"><sheets>{named}</sheets></workbook>',
        "xl/_rels/workbook.xml.rels": f'<Relationships xmlns="{office}{package}relationships">{linked}</Relationships>',
    }
    for k, rows in zip(numbers, sheets, strict=True):
        cells = "".join(
            f'<row r="{r}">' + "".join(
                f'<c r="{chr(64 + c)}{r}"><v>{cell}</v></c>' if isinstance(cell, int)
                else f'<c r="{chr(64 + c)}{r}" t="inlineStr"><is><t>{cell}</t></is></c>'
                for c, cell in enumerate(row, 1)
            ) + "</row>"
            for r, row in enumerate(rows, 1)
        )  # fmt: skip
        parts[f"xl/s{k}.xml"] = f'<worksheet xmlns="{main}"><sheetData>{cells}</sheetData></worksheet>'
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as packed:
        for name, text in parts.items():
            packed.writestr(name, text)
    return file.getvalue()
