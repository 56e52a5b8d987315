name: Bug report
description: A command fails, hangs or gives a wrong result
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        Look for your message in `docs/troubleshooting.md` first. Report a vulnerability privately, as `SECURITY.md` says.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: command
    attributes:
      label: The command and its output
      description: Add the job spec or the run file. Remove passwords and signed URLs, which a dataset's `job.yaml` keeps.
      render: text
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: The output of `clipmill doctor`
      description: On a cluster, also that of `clipmill doctor --address auto`.
      render: text
    validations:
      required: true
  - type: textarea
    id: video
    attributes:
      label: A video that shows it
      description: If one video causes it, link to a short one that you may share, or paste what `ffprobe` says of it.
